# SPDX-License-Identifier: Apache-2.0
# `make` alone lists what there is to make.

SHELL   := /bin/bash
TAGS    := nobadger,nomysql,nopgx,nobbolt
LDFLAGS := $(shell sh packaging/version.sh ldflags)
# What packages are made for.
ARCHES  ?= amd64 arm64

# toolchain.sh leaves a Go here if the machine's is too old, and setup.sh the test
# tools that it unpacks.
export PATH    := $(CURDIR)/.build/go/bin:$(PATH):$(CURDIR)/.build/debian/bin
# All that is built has the same flags, so that nothing is compiled twice but
# for the race detector.
export GOFLAGS     := -buildvcs=false -trimpath -tags=$(TAGS)
export CGO_ENABLED := 0

# FOREIGN_GO builds the programs of other projects, to which TAGS do not apply.
FOREIGN_GO := GOFLAGS='-buildvcs=false -trimpath' go
# GO_TEST includes the integration tests, and fails if no test ran.
GO_TEST := bash packaging/dev/named.sh -tags $(TAGS),integration

# Only root can run the fault tests and the lab, which need these targets.
FOR_ROOT = $(if $(filter 0,$(shell id -u)),faulty image)

# Targets that need setup name it first, because it may install Go. The go command
# itself uses all cores.
.NOTPARALLEL:

.PHONY: help
help: ## list the targets
	@awk -F ': .*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' Makefile

.PHONY: toolchain
toolchain:
	@sh packaging/dev/toolchain.sh

# Neither a build nor `make test` may depend on setup: they change nothing on the machine.
.PHONY: setup
setup: ## list the missing test tools, unpack them below .build, and as root install the rest
	@sh packaging/dev/setup.sh install

.PHONY: build
build: toolchain ## build bin/cleatd and bin/cleatctl
	go build -ldflags '$(LDFLAGS)' -o bin/ ./cmd/...

.PHONY: run
run: build ## start a member below ./run, show what it does, stay in the foreground
	@sh packaging/dev/run.sh

.PHONY: run-cluster
run-cluster: build ## start three members below ./run/cluster that join with one token, stay in the foreground
	@sh packaging/dev/run-cluster.sh

.PHONY: peers
peers: toolchain ## build the real etcd, etcdctl and etcdutl that tests compare with
	$(FOREIGN_GO) build -C test/peers -o ../../.build/peers/ tool
	ln -sf server .build/peers/etcd

.PHONY: tools
tools: toolchain ## build the step and CoreDNS that tests run
	$(FOREIGN_GO) build -C test/tools -ldflags '-s -w' -o ../../.build/tools/ github.com/smallstep/cli/cmd/step ./coredns

.PHONY: minio
minio: toolchain ## build MinIO, a real S3 server (the first time 7 minutes of CPU time)
	$(FOREIGN_GO) build -C test/s3 -ldflags '-s -w' -o ../../.build/minio/ tool

# The version is in the linker's flags, because clients such as helm ask for it.
BUILD_KUBERNETES = cd test/kubernetes && export GOFLAGS='-buildvcs=false -trimpath' && \
	version=$$(go list -m -f '{{.Version}}' k8s.io/kubernetes) && minor=$${version\#v1.} && \
	from=k8s.io/component-base/version && \
	go build -ldflags "-s -w -X $$from.gitVersion=$$version -X $$from.gitMajor=1 -X $$from.gitMinor=$${minor%%.*}" -o ../../.build/kubernetes/

.PHONY: kube-apiserver
kube-apiserver: toolchain ## build the real kube-apiserver and kube-controller-manager (the first time over 8 minutes on two cores)
	$(BUILD_KUBERNETES) k8s.io/kubernetes/cmd/{kube-apiserver,kube-controller-manager}

.PHONY: node
node: kube-apiserver ## build the kubelet, kube-scheduler, kubectl and CoreDNS, and get containerd, which run the Helm chart in tests
	@sh packaging/dev/setup.sh node
	$(BUILD_KUBERNETES) k8s.io/kubernetes/cmd/{kubelet,kube-scheduler,kubectl} ./pause
	$(FOREIGN_GO) build -C test/tools -ldflags '-s -w' -o ../../.build/tools/ ./clusterdns

.PHONY: versions
versions: toolchain ## build the previous version, and one with a newer data format, for the test of upgrades
	@sh packaging/dev/versions.sh

.PHONY: helm
helm: toolchain ## build the real helm, which renders and tests the chart
	$(FOREIGN_GO) build -C test/tools -ldflags '-s -w' -o ../../.build/ helm.sh/helm/v4/cmd/helm

.PHONY: chart
chart: helm ## render the plain manifests in packaging/kubernetes from the chart
	@sh packaging/kubernetes/render.sh

.PHONY: faulty
faulty: toolchain ## build the programs of the fault tests: with a clock that jumps, and with a rule broken
	sh packaging/dev/faulty.sh '$(TAGS)'

.PHONY: check
check: toolchain ## gofmt, vet and staticcheck
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); test -z "$$unformatted" || { echo "gofmt these: $$unformatted"; exit 1; }
	go vet ./...
	go vet -tags $(TAGS),integration,mutant ./...
	$(FOREIGN_GO) build -C test/tools -o ../../.build/tools/ honnef.co/go/tools/cmd/staticcheck
	.build/tools/staticcheck -tags $(TAGS),integration,mutant ./...
	cd packaging/tools && go vet ./... && ../../.build/tools/staticcheck ./...

# The result changes with the database, not only with the code, so test-all does not include it.
.PHONY: govulncheck
govulncheck: toolchain ## report known vulnerabilities that the programs can reach; asks vuln.go.dev, or VULNDB
	go run golang.org/x/vuln/cmd/govulncheck@v1.11.0 -tags $(TAGS) $(if $(VULNDB),-db '$(VULNDB)') ./cmd/...

.PHONY: elsewhere
elsewhere: toolchain ## compile cleatctl for Windows and macOS
	GOOS=windows GOARCH=amd64 go build -o /dev/null ./cmd/cleatctl
	GOOS=darwin GOARCH=arm64 go build -o /dev/null ./cmd/cleatctl

.PHONY: test
test: build peers ## the tests that need only Go: real clusters, the comparison with etcd, a few simulator seeds
	@bash packaging/dev/test.sh quick '$(TAGS)'

.PHONY: ci
ci: setup test build peers versions ## `make test`, then the race detector on the daemon, check, and the sessions, crashes and upgrades of real members; installs test tools
	@code=0; for stage in daemon ci; do bash packaging/dev/test.sh $$stage '$(TAGS)' || code=1; done; exit $$code

.PHONY: test-all
test-all: ARCHES = $(shell go env GOHOSTARCH)
test-all: setup ci build peers tools packages $(FOR_ROOT) ## `make ci`, then all other tests, elsewhere and as root lab; installs test tools
	@[ "$$(id -u)" != 0 ] || sh packaging/dev/setup.sh podman
	@bash packaging/dev/test.sh rest '$(TAGS)'

.PHONY: lab
lab: ARCHES = $(shell go env GOHOSTARCH)
lab: setup packages image ## install, start, upgrade, unplug and remove the packages on booted Debian machines (as root)
	@sh packaging/dev/lab.sh '$(TAGS)' $(LAB)

.PHONY: faults
faults: setup build faulty versions ## break members, disks, clocks and networks for longer than `make test-all` does, and measure how long writes stop
	CHECK=1 sh packaging/dev/run-cluster.sh
	@$(GO_TEST) ./test/crash -run Kill_ -kills 500
	@$(GO_TEST) -v ./test/crash -run 'Failover|RollingRestart|RollingUpgrade_FailsNoRequest|CopiedMember' -failovers 50 -election-timeout 500ms
	@$(GO_TEST) -v -timeout 0 ./test/crash -run Repair_NeedsNoOperator -corruptions 100
	@$(GO_TEST) -v ./test/faults -for 10m

.PHONY: fleet
fleet: setup build ## run SEQUENCES of random operator and fleet events (300), of restores (100) and of breaks in history (30) on real members
	@$(GO_TEST) ./test/fleet -run Fleet_ -seed 1 -sequences $(or $(SEQUENCES),300) -at-once 16
	@$(GO_TEST) ./test/fleet -run Backups_ -seed 1 -sequences $(or $(SEQUENCES),100)
	@$(GO_TEST) ./test/fleet -run TestBreaks_ -seed 1 -sequences $(or $(SEQUENCES),30)

.PHONY: life
life: build versions kube-apiserver ## run one cluster with all features through random events, for FOR (30m); SEED repeats the events
	@sh packaging/dev/setup.sh life
	@$(GO_TEST) -v -timeout 0 ./test/life -for $(or $(FOR),30m) -seed $(or $(SEED),0)

# Without this, the simulator skips itself on a Go that its runtime patch does not fit.
simulate reach mutants: export CLEAT_REQUIRE_SIMULATOR := 1

.PHONY: simulate
simulate: toolchain ## search for FOR (15m) for a bug, in simulated clusters under faults
	@$(GO_TEST) -v -timeout 0 ./test/simulation -run KeepsAllRules -seed 0 -for $(or $(FOR),15m)

.PHONY: reach
reach: toolchain ## measure the statements that a search of FOR (15m) covers, into .build/simulation.cover
	@$(GO_TEST) -v -timeout 0 ./test/simulation -run CoversTheCore -seed 0 -for $(or $(FOR),15m) -coverage $(CURDIR)/.build/simulation.cover

.PHONY: mutants
mutants: toolchain ## print which planted bugs (MUTANTS, a pattern) the simulator finds in SEEDS (20) runs each
	@cd test/simulation && go test -tags $(TAGS),integration -timeout 0 -run Mutants_ -runs $(or $(SEEDS),20) -mutants '$(or $(MUTANTS),.)'

.PHONY: model
model: setup ## check the Promela model of replication with spin, at its large bounds
	@$(GO_TEST) -v ./test/model -large

.PHONY: dapr
dapr: build ## run Dapr's state conformance suite on cleat
	$(FOREIGN_GO) test -C test/dapr -timeout 10m -count 1 .

.PHONY: vitess
vitess: build ## run Vitess' topology suite on cleat
	$(FOREIGN_GO) test -C test/vitess -timeout 10m -count 1 .

# Without a list of packages, go test prints each trial at once.
.PHONY: compare-memory
compare-memory: build peers ## raise loads on etcd and cleat in the same memory cgroups, and print the table (as root); ROWS=256M/clients selects
	cd packaging/lab && go test -tags $(TAGS),integration -v -timeout 60m -run '^TestMemory_ComparedWithEtcd$$/$(ROWS)' -compare $(if $(UNCAPPED),-uncapped)

.PHONY: compare-failures
compare-failures: STORES ?= cleat,etcd
compare-failures: setup build peers kube-apiserver ## fail each member of cleat and etcd under Patroni and kube-apiserver, and print the table (as root); STORES=cleat and FAULTS=frozen select
	cd test/programs && go test -tags $(TAGS),integration -v -timeout 60m -run '^TestSingleFailures_' -stores $(STORES) $(if $(FAULTS),-faults $(FAULTS))

.PHONY: compare-teams
compare-teams: STORES ?= cleat,etcd
compare-teams: setup build peers kube-apiserver ## run two kube-apiservers and a lock holder beside a noisy user on cleat and etcd, and print the table (as root); STORES=cleat selects, PHASE=10s shortens
	cd test/programs && go test -tags $(TAGS),integration -v -timeout 60m -run '^TestTeams_' -stores $(STORES) $(if $(PHASE),-phase $(PHASE))

.PHONY: long
long: setup build peers ## run the long tests that have not yet passed on this commit, or only PARTS of them; takes hours
	@bash packaging/dev/long.sh '$(TAGS)' $(PARTS)

.PHONY: bench
bench: build peers ## measure cleat beside etcd, into docs/bench; BENCH=-h lists the flags
	go build -o .build/tools/ ./tools/bench ./tools/applybench
	.build/tools/bench $(BENCH)
	$(if $(BENCH),,.build/tools/bench -kubernetes -rounds 1)

.PHONY: packaging-tools
packaging-tools: toolchain
	$(FOREIGN_GO) build -C packaging/tools -o ../../.build/tools/ tool ./...

.PHONY: stage
stage: build packaging-tools
	@sh packaging/stage.sh $(ARCHES)

.PHONY: deb
deb: stage ## build dist/*.deb for ARCHES (amd64 arm64)
	@sh packaging/package.sh deb $(ARCHES)

.PHONY: rpm
rpm: stage ## build dist/*.rpm for ARCHES (amd64 arm64)
	@sh packaging/package.sh rpm $(ARCHES)

.PHONY: packages
packages: ARCHES = $(shell go env GOHOSTARCH)
packages: deb rpm
	@sh packaging/dist.sh linux/$(ARCHES)

.PHONY: image
image: stage ## build dist/cleat_VERSION_image.tar, the container image for ARCHES
	@sh packaging/package.sh image $(ARCHES)

.PHONY: dist
dist: packaging-tools ## build dist/*.tar.gz and *.zip: cleatctl for Linux, macOS and Windows, with SHA256SUMS
	@sh packaging/dist.sh

# The tag is checked before anything is built. A release has the same architectures whatever ARCHES says.
.PHONY: release
release: setup ## build and check dist/release from the tagged commit; publishes nothing
	@sh packaging/release.sh tag
	@$(MAKE) --no-print-directory ARCHES='amd64 arm64' deb rpm image dist helm lint-packages
	@$(GO_TEST) ./test/packages
	@sh packaging/release.sh collect
	@sh packaging/release.sh verify

# URL and KEY are checked before anything is built.
.PHONY: repository
repository: toolchain ## build dist/repository for apt and dnf: URL=https://packages.example.org KEY=releases@example.org
	@sh packaging/repository.sh check
	@$(MAKE) --no-print-directory deb rpm dist
	@sh packaging/repository.sh dist dist/repository

.PHONY: reproducible
reproducible: build packaging-tools ## build packages and archives in two other places, and compare
	@sh packaging/reproducible.sh $(ARCHES)

.PHONY: lint-packages
lint-packages: setup deb rpm ## lintian and rpmlint on the packages, shellcheck on their scripts
	@sh packaging/dev/lint.sh

# Minimization gets one try, because with large seeds it takes nearly all of the time.
.PHONY: fuzz
fuzz: toolchain ## fuzz each decoder for FUZZTIME (10s)
	@packages=$$(go list ./...) || exit; for package in $$packages; do \
		listed=$$(go test -list '^Fuzz' $$package) || exit; \
		for target in $$(grep '^Fuzz' <<<"$$listed"); do \
			echo "$$package $$target"; \
			go test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(or $(FUZZTIME),10s) -fuzzminimizetime 1x $$package || exit; \
		done; \
	done

.PHONY: clean
clean: ## remove what was built and run
	rm -rf bin dist run .build
