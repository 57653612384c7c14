# SPDX-License-Identifier: Apache-2.0
#
# Three members that find one another. docs/start/containers.md explains how to use it.

x-member: &member
  image: cleat:0.2.0
  restart: unless-stopped
  secrets: [cluster-token]

x-settings: &settings
  CLEATD_JOIN: one:2380,two:2380,three:2380
  CLEATD_CLUSTER_TOKEN_FILE: /run/secrets/cluster-token

services:
  one:
    <<: *member
    hostname: one
    environment: { <<: *settings, CLEATD_ADVERTISE: one }
    ports: ["2379:2379", "2381:2381"]
    volumes: ["one:/var/lib/cleat"]
  two:
    <<: *member
    hostname: two
    environment: { <<: *settings, CLEATD_ADVERTISE: two }
    ports: ["2479:2379"]
    volumes: ["two:/var/lib/cleat"]
  three:
    <<: *member
    hostname: three
    environment: { <<: *settings, CLEATD_ADVERTISE: three }
    ports: ["2579:2379"]
    volumes: ["three:/var/lib/cleat"]

volumes:
  one:
  two:
  three:

secrets:
  cluster-token:
    file: ./cluster-token # readable by the user 65532
