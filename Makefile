# Every way to build, run and test Quipu. `make` alone lists them.
#
# The demos and `make test` use the quick build, as plain cargo does. Targets that measure or search use optimized ones.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

MINUTES ?= 60
PREFIX ?= $(HOME)/.local
TARGET := $(or $(CARGO_TARGET_DIR),target)
QUICK := $(TARGET)/debug
RELEASE := $(TARGET)/release
DIST := $(TARGET)/dist
# Builds with all that an installed quipu has: RocksDB, and the clients of cloud stores.
BUILD_COMPLETE := scripts/rocksdb exec cargo build --features quipu/cloud,quipu/rocksdb

# These variables would replace the flags of .cargo/config.toml, which the simulator needs.
unexport RUSTFLAGS CARGO_ENCODED_RUSTFLAGS

.PHONY: help
help: ## list these targets
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:[^#]*## /\t/' | awk -F'\t' '{ printf "  make %-19s %s\n", $$1, $$2 }'

.PHONY: demo
demo: build ## run three nodes, kill the leader, delete a disk, and verify every record
	"$(QUICK)/quipu" demo $(DEMO)

.PHONY: demo-cache
demo-cache: build ## kill a cache of 200 MB, delete its disk, and watch it resync
	cargo build --bin quipu --example cache
	scripts/demo-cache "$(QUICK)/quipu" "$(QUICK)/examples/cache"

.PHONY: demo-backup
demo-backup: build ## back a cluster up, destroy all three nodes, restore, and compare
	scripts/demo-backup "$(QUICK)/quipu"

.PHONY: demo-queue
demo-queue: build ## run jobs from a work queue while workers and the leader are killed
	scripts/demo-queue "$(QUICK)/quipu"

.PHONY: demo-locks
demo-locks: build ## run a lock service that is its own cluster, and kill its leader
	cargo build --bin quipu --bin quipu-locks
	scripts/demo-locks "$(QUICK)/quipu" "$(QUICK)/quipu-locks"

.PHONY: demo-postgres
demo-postgres: build ## destroy a PostgreSQL primary under load, rebuild it from Quipu, and compare the commits
	@QUIPU_REQUIRE_POSTGRES=1 scripts/set-up postgresql
	cargo build --bin quipu --bin quipu-postgres
	scripts/demo-postgres "$(QUICK)/quipu" "$(QUICK)/quipu-postgres"

.PHONY: demo-logs
demo-logs: build ## ship log files through Quipu into Elasticsearch, kill a node, and count the lines
	scripts/demo-logs "$(QUICK)/quipu"

.PHONY: demo-migrate
demo-migrate: build ## move topics, users, ACLs and a running group from Apache Kafka, and verify every record
	scripts/demo-migrate "$(QUICK)/quipu"

.PHONY: test
test: set-up-tests ## test every feature and guarantee, or with NAMES="a b" run the tests whose names contain a or b
	scripts/test $(NAMES)

.PHONY: test-long
test-long: set-up-tests ## run all that takes long, such as sweeps, seeded bugs, fuzzing and Kafka's programs, or the PARTS named
	$(if $(NAMES),scripts/test --long $(NAMES),scripts/test-long $(PARTS))

.PHONY: test-kafka
test-kafka: build-release ## test with Kafka's clients and tools: all, or those in NAMES, such as "kcat connect:kill"
	tests/kafka/run "$(RELEASE)/quipu" $(NAMES)

.PHONY: test-kubernetes
test-kubernetes: build-release ## test the chart with real Pods: all tests, or those in NAMES, such as "lifecycle". Needs root
	tests/kubernetes/run "$(RELEASE)/quipu" $(NAMES)

.PHONY: test-upgrade
test-upgrade: set-up-rocksdb ## upgrade real nodes from the last release, go back, upgrade and finalize, while Porcupine judges
	$(BUILD_COMPLETE) --release --bin quipu --example record_history
	scripts/test-upgrade "$(TARGET)"

.PHONY: fixtures
fixtures: set-up-tests ## write a data directory, a tier and a backup of this version into tests/fixtures, for later builds to open
	QUIPU_WRITE_FIXTURE=1 scripts/test fixture_of_this_build

.PHONY: test-crates
test-crates: set-up ## package the crates, and build and run programs outside the repository from the packages alone
	scripts/test-crates

.PHONY: test-dashboard
test-dashboard: build ## check each query of the Grafana dashboard against a Prometheus that scrapes three nodes
	tests/dashboard/run "$(QUICK)/quipu"

.PHONY: install
install: optimized ## install an optimized quipu and quipu-postgres, man pages and completions under PREFIX (default: ~/.local)
	scripts/install "$(DIST)/quipu" "$(PREFIX)"

.PHONY: install-pgo
install-pgo: set-up-rocksdb ## the same with profile-guided optimization: less CPU time, and a second build
	quipu=$$(scripts/profile-guided quipu) && scripts/install "$$quipu" "$(PREFIX)"

.PHONY: release
release: ## build the tarball, packages, image, chart and crates of a clean checkout into target/artifacts
	packaging/release/run

.PHONY: test-packages
test-packages: ## install, upgrade and remove what `make release` has built, in a new Debian: all tests, or those in NAMES. Needs root
	tests/packages/run "$(TARGET)/artifacts" $(NAMES)

.PHONY: simulate
simulate: set-up ## run new seeds in the simulator for MINUTES (default: 60)
	@echo "The first optimized build of the simulator takes about 40 minutes on two cores."
	simulator=$$(scripts/profile-guided quipu-simulation) && "$$simulator" run --fresh --minutes $(MINUTES) --keep-going

.PHONY: check-history
check-history: set-up-rocksdb ## let Porcupine judge real nodes under kills, pauses, partitions and power loss, in ROUNDS (default: 10)
	$(BUILD_COMPLETE) --release --bin quipu --example record_history
	scripts/check-history "$(TARGET)" $(ROUNDS)

.PHONY: check-queue
check-queue: build-release ## check exactly-once processing by Kafka's clients under faults, for MINUTES (default: 60), with options in QUEUE
	scripts/check-queue "$(RELEASE)/quipu" --minutes $(MINUTES) $(QUEUE)

.PHONY: check-advisories
check-advisories: set-up ## check the dependencies for known vulnerabilities and yanked versions. Needs a network
	@scripts/set-up lint-tools
	PATH="$${QUIPU_CACHE:-$$HOME/.cache/quipu}/tools/bin:$$PATH" cargo deny --all-features check advisories

.PHONY: check-compatibility
check-compatibility: set-up ## check that the .proto files and the crates for users break nothing of the last release
	scripts/check-protos
	scripts/check-crates-api

.PHONY: fuzz
fuzz: set-up ## run the fuzz targets for MINUTES (default: 60)
	scripts/fuzz $$(($(MINUTES) * 60)) $(TARGETS)

.PHONY: ci
ci: ## run everything that has to pass before a change lands
	bash .ci/run

.PHONY: build
build: set-up ## build target/debug/quipu quickly, without optimization
	cargo build --bin quipu

# PostgreSQL and MinIO keep their files in TMPDIR, and /tmp may be in memory.
.PHONY: bench
bench: optimized ## run a benchmark for developers, such as BENCH="failover --rounds 5" (default: list them)
	$(BUILD_COMPLETE) --profile dist --bin quipu --bin quipu-bench
	TMPDIR="$${TMPDIR:-/var/tmp}" "$(DIST)/quipu-bench" $(or $(BENCH),--help)

.PHONY: profile
profile: build-release ## draw a flame graph of three nodes during BENCH (default: "append")
	scripts/profile "$(RELEASE)/quipu" "$(TARGET)/profile.svg" $(BENCH)

.PHONY: build-release
build-release: set-up-rocksdb
	$(BUILD_COMPLETE) --release --bin quipu

.PHONY: optimized
optimized: set-up-rocksdb
	@echo "The first optimized build takes about 30 minutes on two cores."
	$(BUILD_COMPLETE) --profile dist --bin quipu --bin quipu-postgres

.PHONY: set-up
set-up:
	@scripts/set-up

.PHONY: set-up-rocksdb
set-up-rocksdb: set-up
	@scripts/set-up rocksdb

.PHONY: set-up-tests
set-up-tests: set-up-rocksdb
	@scripts/set-up postgresql
	@scripts/set-up chromium
	@scripts/set-up minio
