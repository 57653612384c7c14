# SPDX-License-Identifier: Apache-2.0
#
# docs/internals/releasing.md describes a release. Only the job that publishes may write,
# and it builds nothing, so no dependency of the build can reach its token.
name: Release

on:
  push:
    tags: ["v*"]

permissions: {}

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
    # The checks need root on Debian, where make installs their tools.
    container:
      image: debian:12
      options: --init
    steps:
      - name: Install git and make
        run: |
          apt-get update -qq
          apt-get install -y -qq ca-certificates git make
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Refuse a tag that does not match the checkout
        run: TAG=$GITHUB_REF_NAME sh packaging/release.sh tag
      # The programs contain the standard library, so they get its newest patch release.
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
          cache: false
      - run: make release
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: dist/release
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04 # has gh, skopeo and helm
    timeout-minutes: 20
    permissions:
      contents: write # the GitHub release
      packages: write # the image and the chart
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: release
          path: dist/release
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          echo "$GH_TOKEN" | skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          echo "$GH_TOKEN" | helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          sh packaging/publish.sh
