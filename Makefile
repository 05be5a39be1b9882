# The commands that the documents name. Each installs what it needs (scripts/setup).
#
# What people run and what is measured is built with cargo's release profile; tests, clippy and doc
# use the dev profile, and the demo has its own. scripts/dev is cargo with one RocksDB for all.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.NOTPARALLEL:
MAKEFLAGS += --no-print-directory

# The build cache is outside the checkout, so that a fresh clone finds it warm. scripts/setup
# sees to it that no checkout runs the ferry of another one.
export CACHE ?= $(HOME)/.cache/ferry
export CARGO_TARGET_DIR ?= $(CACHE)/target
VENV ?= $(CACHE)/venv
NODE := $(CACHE)/grpc-js-1.14.7
ESLINT := $(CACHE)/eslint-9.39.1

# Downloads from the registry are repeated when they fail.
export CARGO_NET_RETRY ?= 10
# Property tests draw the same cases on each run; another seed draws others.
export PROPTEST_RNG_SEED ?= 1
# Many tests wait for timers or other processes, so more of them run than there are cores.
export NEXTEST_TEST_THREADS ?= $(or $(RUST_TEST_THREADS),$(shell echo $$(($$(getconf _NPROCESSORS_ONLN) + 4))))

CARGO_FLAGS := --release --locked
# The library core alone: no RocksDB, no sidecar.
CORE := --no-default-features
SIDECAR := --no-default-features --features proxy

# The coverage that guides libFuzzer, as codegen flags that a stable compiler accepts. That build
# has a folder of its own, so these flags affect no other.
COVERAGE := -Ccodegen-units=1 -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
	-Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
	-Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares
HOST = $(shell rustc -vV | sed -n 's/^host: //p')
SECONDS ?= 60

# Flags for the programs themselves: `make demo DEMO_ARGS='--count 100000'`.
DEMO_ARGS ?=

# The environment of the tests: their clients, and cargo-nextest.
TEST_ENV := FERRY_PYTHON="$(VENV)/bin/python" NODE_PATH="$(NODE)/node_modules" \
	PATH="$$PATH:$$(dirname "$$(scripts/tool cargo-nextest)")"
# The examples have no test harness, so nextest cannot list them.
TEST_TARGETS := --lib --test '*'
# All of the sidecar, and nothing that needs RocksDB.
SIDECAR_CRATES := --workspace --exclude ferry-store --no-default-features --features ferry/proxy

# Each real server of tests/real has a virtual environment of its own: their pins conflict.
REAL := $(CACHE)/venv-real
real-test = FERRY="$(CARGO_TARGET_DIR)/debug/ferry" "$(REAL)-$(1)/bin/python" -B -m pytest
# For servers that listen on every interface: a network that has only a loopback.
ISOLATED := unshare -rn sh -c 'PATH=$$PATH:/usr/sbin && ip link set lo up && exec env "$$@"' sh

##: demo         single calls to a Raft group, with and without ferry (DEMO_ARGS='--count N')
.PHONY: demo
demo:
	scripts/dev run --profile demo --locked --bin ferry -- demo $(DEMO_ARGS)

##: check        formatting, clippy and the sidecar's tests, without RocksDB (FILTER=batching::)
.PHONY: check
check: setup-check $(VENV)/.test $(NODE)/.done
	cargo fmt --all --check
	cargo clippy --locked $(SIDECAR_CRATES) --all-targets -- -D warnings
	$(TEST_ENV) cargo nextest run --locked $(SIDECAR_CRATES) $(TEST_TARGETS) $(FILTER)

##: test         every check and every test, with real Python clients
.PHONY: test
test: lint-files lint-rust deny-fixed doc test-full test-real-quick test-drawn test-readme

##: test-only    the tests whose names contain FILTER, such as FILTER=batching::
.PHONY: test-only
test-only: setup-test $(VENV)/.test $(NODE)/.done
	$(TEST_ENV) scripts/dev nextest run --locked --workspace $(TEST_TARGETS) $(FILTER)

##: install      the binary, units, manual pages, completions and policies (PREFIX=/usr/local, DESTDIR=)
PREFIX ?= /usr/local
.PHONY: install
install:
	FERRY_ROCKSDB=compile scripts/dev build $(CARGO_FLAGS) --bin ferry
	DESTDIR='$(DESTDIR)' scripts/install "$(CARGO_TARGET_DIR)/release/ferry" '$(PREFIX)'

##: dist         a static sidecar, the full binary and a .deb, with checksums, in dist/
CARGO_DEB := $(CACHE)/tools/cargo-deb-3.8.0/bin/cargo-deb
.PHONY: dist
dist: setup-dist $(CARGO_DEB)
	scripts/dist "$(CARGO_DEB)"

$(CARGO_DEB):
	cargo install --locked --debug --root "$(@D)/.." cargo-deb@3.8.0

##: test-install  installs from dist/ and from this checkout's git URL, and batches calls to etcd with each
.PHONY: test-install
test-install: setup-bench $(REAL)-etcd/.done $(if $(wildcard dist/SHA256SUMS-*),,dist)
	$(call real-test,etcd) tests/real/test_install.py

##: test-deploy  the units under systemd and the images under podman (FERRY_DIST=dist); needs root, debootstrap, podman and runc
.PHONY: test-deploy
test-deploy: debug-binary $(REAL)-etcd/.done
	FERRY="$(CARGO_TARGET_DIR)/debug/ferry" scripts/test-deploy "$(REAL)-etcd/bin/python"

##: test-etcd    etcdctl's own performance check through ferry; a minute
.PHONY: test-etcd
test-etcd: setup-test
	scripts/dev test $(CARGO_FLAGS) --test main etcdctl_finds -- --ignored

##: test-real    BuildGrid, etcd, Milvus, MLServer, Triton, Cerbos, SeaweedFS, Feast, Temporal, ML Metadata, Optuna and gRPC's interop suite; installs several GB
.PHONY: test-real
test-real: test-real-quick setup-real $(addprefix $(REAL)-,milvus/.done milvus-server/.done kserve/.done triton/.done recipes/.done qdrant/.done init/.done mlmd/.done optuna/.done)
	$(ISOLATED) $(call real-test,etcd) tests/real/test_interop.py
	$(ISOLATED) MILVUS_SERVER="$(REAL)-milvus-server/bin/milvus-server" \
	  $(call real-test,milvus) tests/real/test_milvus_server.py
	$(call real-test,milvus) tests/real/test_milvus.py
	$(call real-test,kserve) tests/real/test_kserve.py
	$(ISOLATED) TRITON_VENV="$(REAL)-triton" $(call real-test,kserve) tests/real/test_triton.py
	$(call real-test,recipes) tests/real/test_recipes.py
	$(call real-test,qdrant) tests/real/test_recipes.py -k qdrant
	$(call real-test,mlmd) tests/real/test_verify_mlmd.py
	$(call real-test,optuna) tests/real/test_verify_optuna.py
	for tool in cerbos temporal weed; do scripts/tool $$tool >/dev/null; done
	$(ISOLATED) $(call real-test,init) tests/real/test_init_*.py

##: test-kubernetes  the chart and the manual's pod under load; needs kubectl, helm, KUBE_CONTEXT=name and IMAGE_REPOSITORY=name
.PHONY: test-kubernetes
test-kubernetes: $(REAL)-etcd/.done
	$(if $(KUBE_CONTEXT),,$(error name a cluster with KUBE_CONTEXT=name; the test creates and deletes a namespace there))
	$(call real-test,etcd) -p no:cacheprovider tests/real/test_kubernetes.py

##: chaos        kills and cuts off nodes of a real cluster (FERRY_CHAOS_ROUNDS=N, FERRY_CHAOS_SEED=N)
.PHONY: chaos
chaos:
	scripts/dev test --locked --test main kills_and_cuts -- --ignored --nocapture

##: linearizable  200 histories of a cluster under faults and operators' procedures (FERRY_HISTORIES=N, FERRY_HISTORY_SEED=N)
.PHONY: linearizable
linearizable:
	scripts/dev test --locked --test main many_histories -- --ignored --nocapture

##: test-upgrade  builds each release from git's history, and upgrades its cluster under load
RELEASE := 07af60c6
RELEASES := $(RELEASE) 05fc8066 1a4f3e68 1712c2e0 760e0fb8
.PHONY: test-upgrade
test-upgrade: setup-build $(RELEASES:%=$(CACHE)/ferry-%-debug)
	for release in $(RELEASES); do $(MAKE) test-upgrade-from FROM=$$release; done

.PHONY: test-upgrade-from
test-upgrade-from:
	FERRY_RELEASE=$(FROM) FERRY_RELEASED="$(CACHE)/ferry-$(FROM)-debug" \
	  scripts/dev test --locked --test main a_released_cluster -- --ignored

# A release, as ferry-COMMIT-debug or ferry-COMMIT-release.
$(CACHE)/ferry-%: PROFILE = $(lastword $(subst -, ,$*))
$(CACHE)/ferry-%:
	mkdir -p "$@.source"
	git archive $(firstword $(subst -, ,$*)) | tar -x -C "$@.source"
	export ROCKSDB_LIB_DIR=$$(scripts/rocksdb); \
	  [[ -e "$$ROCKSDB_LIB_DIR/librocksdb.so" ]] || export ROCKSDB_STATIC=1; \
	  cd "$@.source" && CARGO_TARGET_DIR=target cargo rustc --locked --bin ferry \
	  $(if $(filter release,$(PROFILE)),--release) -- -C "link-arg=-Wl,-rpath,$$ROCKSDB_LIB_DIR"
	mv "$@.source/target/$(PROFILE)/ferry" "$@"
	rm -rf -- "$@.source"

##: fuzz         hostile bytes through the wire code and the header filter, guided by coverage (SECONDS=60 each)
.PHONY: fuzz
fuzz: setup-build
	mkdir -p "$(CACHE)/fuzz/corpus" "$(CACHE)/fuzz/headers"
	CARGO_TARGET_DIR="$(CACHE)/fuzz/target" RUSTFLAGS='$(COVERAGE)' cargo build --release --locked \
		--manifest-path fuzz/Cargo.toml --examples --target "$(HOST)"
	cd "$(CACHE)/fuzz" && "target/$(HOST)/release/examples/wire" -max_total_time=$(SECONDS) -max_len=4096 corpus
	cd "$(CACHE)/fuzz" && "target/$(HOST)/release/examples/headers" -max_total_time=$(SECONDS) -max_len=4096 headers

##: crash        kill -9 under load, again and again (CYCLES=200; SEED=… repeats a run)
CYCLES ?= 200
SEED ?=
.PHONY: crash
crash: setup-test
	FERRY_CRASH_CYCLES=$(CYCLES) $(if $(SEED),FERRY_CRASH_SEED=$(SEED)) \
	  scripts/dev test --locked --test main -- --nocapture crash::

##: drawn        drawn services behind ferry, judged by direct calls (SEEDS=0..2000, DRAWN_ARGS=--help; FERRY=binary skips the build)
SEEDS ?= 0..2000
DRAWN_ARGS ?=
DRAWN = FERRY="$(or $(FERRY),$(CARGO_TARGET_DIR)/debug/ferry)" "$(REAL)-etcd/bin/python" -B -m tests.drawn
DRAWN_NEEDS := $(if $(FERRY),,debug-binary) $(REAL)-etcd/.done
.PHONY: drawn
drawn: $(DRAWN_NEEDS)
	$(DRAWN) --seeds $(SEEDS) $(DRAWN_ARGS)

##: drawn-known  rewrites tests/drawn/known_faults.txt, from the seeds of `make test` and 300 more
.PHONY: drawn-known
drawn-known: $(DRAWN_NEEDS)
	$(DRAWN) --seeds 0..400 --limit permit,window --write-known $(DRAWN_ARGS)

##: lint         formatting, clippy, shell, container, YAML and unit files
.PHONY: lint
lint: lint-rust lint-files

##: deny         licences, banned and duplicate crates, sources, advisories
.PHONY: deny
deny: setup-build $(VENV)/.deny
	scripts/deny "$(VENV)/bin/cargo-deny"

##: clean        deletes the build cache and the virtual environments
.PHONY: clean
clean:
	rm -rf -- "$(CARGO_TARGET_DIR)" "$(VENV)" "$(REAL)"-*

.PHONY: help
help:
	@echo 'make TARGET, where TARGET is one of'
	@sed -n 's/^##: /  /p' $(MAKEFILE_LIST)

# ---- the parts of `make test`, cheapest first

.PHONY: lint-rust
lint-rust: setup-test
	cargo fmt --all --check
	cargo fmt --check --manifest-path fuzz/Cargo.toml
	scripts/dev clippy --locked --workspace --all-targets -- -D warnings
	cargo clippy --locked $(CORE) --all-targets -- -D warnings
	cargo clippy --locked $(SIDECAR) -- -D warnings
	cargo clippy --locked $(SIDECAR_CRATES) --all-targets -- -D warnings
	scripts/dev clippy --locked $(CORE) --features store -- -D warnings
	! cargo tree --locked $(SIDECAR_CRATES) --edges all | grep -E 'rocksdb|openraft|clang-sys'
	CARGO_TARGET_DIR="$(CACHE)/fuzz/target" cargo clippy --locked --manifest-path fuzz/Cargo.toml \
	  --examples -- -D warnings

# Takes about a second. Advisories are left out: a new one must not fail an old commit's tests.
.PHONY: deny-fixed
deny-fixed: setup-test $(VENV)/.deny
	scripts/deny "$(VENV)/bin/cargo-deny" --without-advisories

.PHONY: doc
doc: setup-test
	RUSTDOCFLAGS='-D warnings' scripts/dev doc --locked --workspace --no-deps

.PHONY: test-full
test-full: setup-test $(VENV)/.test $(NODE)/.done
	$(TEST_ENV) scripts/dev nextest run --locked --workspace $(TEST_TARGETS)
	scripts/dev test --locked --workspace --examples
	scripts/dev test --locked --workspace --doc

.PHONY: test-real-quick
test-real-quick: debug-binary setup-working setup-java $(REAL)-working/.done $(REAL)-buildgrid/.done $(REAL)-etcd/.done
	$(call real-test,buildgrid) tests/real/test_buildgrid.py tests/real/test_verify_buildgrid.py & failed=0; \
	  $(call real-test,etcd) tests/real/test_etcd*.py tests/real/test_equal_reads.py tests/real/test_helm.py \
	    tests/real/test_verify_etcd.py || failed=1; \
	  wait $$! && exit $$failed
	$(call real-test,working) tests/real/test_sql.py tests/real/test_otlp.py tests/real/test_verify_java.py
	$(call real-test,etcd) tests/real/test_mixed.py

# The first two commands test the judge: with planted faults, and with calls that are not merged.
# The third forces merging, since batches under the default limit depend on timing.
.PHONY: test-drawn
test-drawn: $(DRAWN_NEEDS)
	$(call real-test,etcd) -q -p no:cacheprovider tests/drawn
	$(DRAWN) --seeds 0..20 --check --policy direct,forward
	$(DRAWN) --seeds 0..100 --limit permit,window --check
	$(DRAWN) --seeds 0..30 --limit permit,window --check --policy verified

# With the tests' features, so that nothing is compiled twice.
.PHONY: debug-binary
debug-binary: setup-test
	scripts/dev test --locked --workspace --no-run

# Parts of `make test` under their own names.
.PHONY: test-core test-readme
test-core:
	cargo test --locked --package ferry-layers
test-readme: debug-binary
	"$(CARGO_TARGET_DIR)/debug/ferry" demo $(or $(DEMO_ARGS),--seconds 1)

.PHONY: lint-files
lint-files: setup-lint $(VENV)/.lint $(ESLINT)/.done
	NODE_PATH="$(ESLINT)/node_modules" scripts/lint "$(VENV)/bin"

include benches/benches.mk

# ---- set-up

setup-%:
	@scripts/setup $*

# A list of packages is installed again when it has changed. pip goes back to a download that does
# not begin, but not to one that breaks off, so it is started again; what has come whole is kept.
$(VENV)/.%: tests/python/requirements-%.txt
	@scripts/setup python
	@echo "setup: installing $< into $(VENV)" >&2
	python3 -m venv "$(VENV)"
	install() { "$(VENV)/bin/python" -m pip install --quiet --disable-pip-version-check --retries 10 -r $<; }; \
	  install || install || install
	@touch $@

$(REAL)-%/.done: tests/python/requirements-real-%.txt
	@scripts/setup python
	@echo "setup: installing $< into $(@D)" >&2
	python3 -m venv "$(@D)"
	install() { "$(@D)/bin/python" -m pip install --quiet --disable-pip-version-check --retries 10 -r $<; }; \
	  install || install || install
	@touch $@

$(NODE)/.done: PACKAGE := @grpc/grpc-js
$(ESLINT)/.done: PACKAGE := eslint
$(NODE)/.done $(ESLINT)/.done:
	npm install --silent --no-audit --no-fund --ignore-scripts --fetch-retries 10 --prefix "$(@D)" \
	  $(PACKAGE)@$(lastword $(subst -, ,$(@D)))
	@touch $@
