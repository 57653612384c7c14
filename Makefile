# SPDX-License-Identifier: Apache-2.0
# `make` alone lists what there is to make.

SHELL   := /bin/bash
TAGS    := nobadger,nomysql,nopgx,nobbolt
LDFLAGS := $(shell sh packaging/version.sh ldflags)
# What packages are made for.
ARCHES  ?= amd64 arm64

# packaging/dev/setup.sh leaves a Go of its own here when the machine has none.
export PATH    := $(CURDIR)/.build/go/bin:$(PATH)
# All that is built has the same flags, so that nothing is compiled twice but
# for the race detector.
export GOFLAGS     := -buildvcs=false -trimpath -tags=$(TAGS)
export CGO_ENABLED := 0

# Only root can run the fault tests.
FAULTY = $(if $(filter 0,$(shell id -u)),faulty)

.PHONY: help
help: ## list the targets
	@awk -F ': .*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' Makefile

.PHONY: setup
setup: ## install what building and testing need (as root; otherwise say what is missing)
	@sh packaging/dev/setup.sh install

.PHONY: build
build: setup ## build bin/cleatd and bin/cleatctl
	go build -ldflags '$(LDFLAGS)' -o bin/ ./cmd/...

.PHONY: run
run: build ## start a member below ./run, show what it does, stay in the foreground
	@sh packaging/dev/run.sh

.PHONY: run-cluster
run-cluster: build ## start three members below ./run/cluster that join with one token, stay in the foreground
	@sh packaging/dev/run-cluster.sh

.PHONY: peers
peers: setup ## build the real etcd, etcdctl and etcdutl that tests compare with
	cd test/peers && GOFLAGS='-buildvcs=false -trimpath' go build -o ../../.build/peers/ tool
	ln -sf server .build/peers/etcd
	@sh packaging/dev/debian-etcd.sh .build/peers

.PHONY: step
step: setup ## build smallstep's step, which tests have ask for certificates
	cd test/step && GOFLAGS='-buildvcs=false -trimpath' go build -ldflags '-s -w' -o ../../.build/step/ tool

.PHONY: coredns
coredns: setup ## build CoreDNS, which answers with registered services in a test
	cd test/dns && GOFLAGS='-buildvcs=false -trimpath' go build -ldflags '-s -w' -o ../../.build/coredns/coredns .

.PHONY: minio
minio: setup ## build MinIO, a real S3 server (the first time 7 minutes of processor time)
	cd test/s3 && GOFLAGS='-buildvcs=false -trimpath' go build -ldflags '-s -w' -o ../../.build/minio/ tool

# The version is in the linker's flags, because clients such as helm ask for it.
.PHONY: kube-apiserver
kube-apiserver: setup ## build the real kube-apiserver (the first time 8 minutes on two cores)
	cd test/kubernetes && export GOFLAGS='-buildvcs=false -trimpath' && \
		version=$$(go list -m -f '{{.Version}}' k8s.io/kubernetes) && minor=$${version#v1.} && \
		from=k8s.io/component-base/version && \
		go build -ldflags "-s -w -X $$from.gitVersion=$$version -X $$from.gitMajor=1 -X $$from.gitMinor=$${minor%%.*}" -o ../../.build/kubernetes/ tool

.PHONY: versions
versions: setup ## build the previous version, and one with a newer data format, for the test of upgrades
	@sh packaging/dev/versions.sh

.PHONY: helm
helm: setup ## build the real helm, which renders and tests the chart
	cd test/helm && GOFLAGS='-buildvcs=false -trimpath' go build -ldflags '-s -w' -o ../../.build/ tool

.PHONY: chart
chart: helm ## render packaging/kubernetes/cleat.yaml from the chart
	@sh packaging/kubernetes/render.sh

.PHONY: faulty
faulty: setup ## build the programs of the fault tests: with a clock that jumps, and with a rule broken
	sh packaging/dev/faulty.sh '$(TAGS)'

.PHONY: formatted
formatted: setup
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); test -z "$$unformatted" || { echo "gofmt these: $$unformatted"; exit 1; }

.PHONY: check
check: formatted ## gofmt, vet and staticcheck
	go vet ./...
	cd test/tools && GOFLAGS='-buildvcs=false -trimpath' go build -o ../../.build/tools/ tool
	.build/tools/staticcheck -tags $(TAGS) ./...
	cd internal/bench && go vet ./... && ../../.build/tools/staticcheck ./...
	cd packaging/image && go vet ./... && ../../.build/tools/staticcheck ./...

.PHONY: elsewhere
elsewhere: setup ## compile cleatctl for Windows and macOS
	GOOS=windows GOARCH=amd64 go build -o /dev/null ./cmd/cleatctl
	GOOS=darwin GOARCH=arm64 go build -o /dev/null ./cmd/cleatctl

.PHONY: test
test: build peers step coredns formatted packages versions $(FAULTY) ## everything that must pass, `make check` too
	@bash packaging/dev/test.sh '$(TAGS)'

.PHONY: lab
lab: ARCHES = $(shell go env GOHOSTARCH)
lab: packages image ## install, start, upgrade, unplug and remove the packages on booted Debian machines (as root)
	@sh packaging/dev/lab.sh '$(TAGS)' $(LAB)

.PHONY: faults
faults: build faulty ## break members, disks, clocks and networks for longer than `make test` does, and measure how long writes stop
	CHECK=1 sh packaging/dev/run-cluster.sh
	@bash packaging/dev/named.sh ./test/crash -run Kill_ -kills 500
	@bash packaging/dev/named.sh -v ./test/crash -run 'Failover|RollingRestart' -failovers 50
	@bash packaging/dev/named.sh -v ./test/faults -for 10m

.PHONY: fleet
fleet: build ## run SEQUENCES (300) of random operator and fleet events on real members
	@bash packaging/dev/named.sh ./test/fleet -run Fleet_ -seed 1 -sequences $(or $(SEQUENCES),300) -at-once 16

.PHONY: simulate
simulate: setup ## run HOURS (10) of whole clusters under faults in one process, with a clock that jumps
	@bash packaging/dev/named.sh -v ./test/simulation -seed 0 -hours $(or $(HOURS),10)

.PHONY: long
long: ARCHES = $(shell go env GOHOSTARCH)
long: build peers kube-apiserver helm image minio fleet ## long comparisons with etcd, fleet events, long leases, many renewals, a soak test, Kubernetes on cleat, backups in MinIO
	@bash packaging/dev/named.sh ./test/session -long-leases -all-forms -renewals 100
	@bash packaging/dev/named.sh ./backup/s3 -run Bucket -minio
	@bash packaging/dev/named.sh ./test/session -run Bucket -minio
	@bash packaging/dev/named.sh ./test/compat -every-listener
	@bash packaging/dev/named.sh ./test/compat -v -run Random -ops 1000000
	@bash packaging/dev/named.sh -v ./api -run StopsReading -events 1000000
	@bash packaging/dev/named.sh -v ./daemon -run ThousandsOfLeases -leases 100000
	@bash packaging/dev/named.sh -v ./daemon -run CertificateRenewal_FailsNoRequest -lives 34
	@bash packaging/dev/named.sh -v ./daemon -run Soak_ -soak $(or $(SOAK),40000)
	@bash packaging/dev/named.sh -v ./daemon -run FinishesUnderCompactions -compared-keys 1000000 -compaction-interval 5s
	@bash packaging/dev/named.sh -v ./test/crash -run Join_ -keys 2500000 -value 2048
	@bash packaging/dev/named.sh ./raft -run IsRefusedOrWhole -every-bit
	@sh packaging/dev/setup.sh podman
	GOFLAGS='-buildvcs=false -trimpath' go test -C test/kubernetes -timeout 60m -count 1 -v . -rounds 20
	test/kubernetes/storage.sh
	go build -C internal/bench -o ../../.build/tools/bench .
	.build/tools/bench -kubernetes -rounds 1 -out .build/bench/kubernetes

.PHONY: bench
bench: build peers ## measure cleat beside etcd, into docs/bench (docs/performance.md has the flags for BENCH)
	go build -C internal/bench -o ../../.build/tools/bench .
	.build/tools/bench $(BENCH)

.PHONY: nfpm
nfpm: setup
	cd packaging/tools && GOFLAGS='-buildvcs=false -trimpath' go build -o ../../.build/tools/nfpm github.com/goreleaser/nfpm/v2/cmd/nfpm

.PHONY: sbom
sbom: setup
	cd packaging/tools && GOFLAGS='-buildvcs=false -trimpath' go build -o ../../.build/tools/ ./sbom

.PHONY: stage
stage: build sbom
	@sh packaging/stage.sh $(ARCHES)

.PHONY: deb
deb: stage nfpm ## build dist/*.deb for ARCHES (amd64 arm64)
	@sh packaging/package.sh deb $(ARCHES)

.PHONY: rpm
rpm: stage nfpm ## build dist/*.rpm for ARCHES (amd64 arm64)
	@sh packaging/package.sh rpm $(ARCHES)

.PHONY: packages
packages: ARCHES = $(shell go env GOHOSTARCH)
packages: deb rpm
	@sh packaging/dist.sh linux/$(ARCHES)

.PHONY: image
image: stage image-tool ## build dist/cleat_VERSION_image.tar, the container image for ARCHES
	@sh packaging/image.sh $(ARCHES)

.PHONY: image-tool
image-tool: setup
	cd packaging/image && GOFLAGS='-buildvcs=false -trimpath' go build -o ../../.build/tools/image .

.PHONY: dist
dist: sbom ## build dist/*.tar.gz and *.zip: cleatctl for Linux, macOS and Windows, with SHA256SUMS
	@sh packaging/dist.sh

# URL and KEY are checked before anything is built.
.PHONY: repository
repository: setup ## build dist/repository for apt and dnf: URL=https://packages.example.org KEY=releases@example.org
	@sh packaging/repository.sh check
	@$(MAKE) --no-print-directory deb rpm dist
	@sh packaging/repository.sh dist dist/repository

.PHONY: reproducible
reproducible: build nfpm sbom image-tool ## build packages and archives in two other places, and compare
	@sh packaging/reproducible.sh $(ARCHES)

.PHONY: lint-packages
lint-packages: deb rpm ## lintian, rpmlint, mandoc and systemd-analyze on the packages
	@sh packaging/dev/lint.sh

.PHONY: fuzz
fuzz: ## fuzz each decoder for FUZZTIME (10s)
	@sh packaging/dev/fuzz.sh $(or $(FUZZTIME),10s)

.PHONY: generate
generate: ## make the generated sources anew (needs protoc)
	go generate ./...

.PHONY: clean
clean: ## remove what was built and run
	rm -rf bin dist run .build
