# The commands that the documents name. Each installs what it needs (scripts/setup).
#
# What people run and what is measured is built with cargo's release profile; tests, clippy and doc
# use the dev profile; the demo and the simulator's slow tests have their own.
# scripts/dev is cargo with one RocksDB for all.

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
TEST_THREADS := $(or $(RUST_TEST_THREADS),$(shell echo $$(($$(getconf _NPROCESSORS_ONLN) + 4))))
export NEXTEST_TEST_THREADS ?= $(TEST_THREADS)

CARGO_FLAGS := --release --locked
# The library core alone: no RocksDB, no sidecar.
CORE := --no-default-features
SIDECAR := --no-default-features --features proxy

# Flags for the programs themselves: `make demo DEMO_ARGS='--count 100000'`.
DEMO_ARGS ?=

# The quick tests are those that plain cargo runs: all without `#[ignore]`.
QUICK := --locked --no-fail-fast $(FILTER) -- --quiet --test-threads=$(TEST_THREADS)
# All tests, with their clients. .config/nextest.toml leaves out the long checks.
NEXTEST := FERRY_PYTHON="$(VENV)/bin/python" NODE_PATH="$(NODE)/node_modules" \
	PATH="$$PATH:$$(dirname "$$(scripts/tool cargo-nextest)")" \
	scripts/dev nextest run --locked --run-ignored all $(if $(FILTER),--no-tests=warn)
# Without the examples, which `make test-all` runs by themselves: nextest cannot list them.
TEST_TARGETS := --lib --test '*'
SIMULATOR := --package ferry-simulator --lib --cargo-profile simulator
# All of the sidecar, and nothing that needs RocksDB.
SIDECAR_CRATES := --workspace --exclude ferry-store --exclude ferry-raft-example --no-default-features --features ferry/proxy

# Each real server of tests/real has a virtual environment of its own: their pins conflict.
REAL := $(CACHE)/venv-real
real-test = FERRY="$(CARGO_TARGET_DIR)/debug/ferry" "$(REAL)-$(1)/bin/python" -B -m pytest
# For servers that listen on every interface: a network that has only a loopback.
ISOLATED := unshare -rn sh -c 'PATH=$$PATH:/usr/sbin && ip link set lo up && exec env "$$@"' sh

##: demo         single calls to a Raft group, with and without ferry (DEMO_ARGS='--count N')
.PHONY: demo
demo:
	scripts/dev run --profile demo --locked --bin ferry -- demo $(DEMO_ARGS)

##: check        formatting, clippy and the sidecar's quick tests, without RocksDB (FILTER=batching::)
.PHONY: check
check: setup-check
	cargo fmt --all --check
	cargo clippy --locked $(SIDECAR_CRATES) --all-targets -- -D warnings
	cargo test $(SIDECAR_CRATES) --tests $(QUICK)

##: test         the quick tests of every crate; needs only what the demo needs (FILTER=store::)
.PHONY: test
test:
	scripts/test-total scripts/dev test --workspace $(TEST_TARGETS) $(QUICK)

##: test-all     also the slow tests, and those with etcd, Prometheus, Chromium and other clients (FILTER=store::)
.PHONY: test-all
test-all: test-build
	$(NEXTEST) --workspace $(TEST_TARGETS) --filterset 'not package(ferry-simulator)' $(FILTER)
	$(NEXTEST) $(SIMULATOR) $(FILTER)
ifndef FILTER
	scripts/dev test --locked --workspace --examples
	scripts/dev test --locked --workspace --doc
	scripts/test-package
	"$(CARGO_TARGET_DIR)/debug/ferry" demo --seconds 1
endif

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

##: test-real    real servers with their own clients, such as etcd, PostgreSQL, Milvus and Triton; installs several GB
.PHONY: test-real
test-real: setup-real test-real-quick test-refusals $(addprefix $(REAL)-,milvus/.done milvus-server/.done kserve/.done triton/.done recipes/.done qdrant/.done init/.done mlmd/.done optuna/.done)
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

##: drawn        drawn services behind ferry, judged by direct calls (SEEDS=0..2000, DRAWN_ARGS=--help; FERRY=binary skips the build)
SEEDS ?= 0..2000
DRAWN_ARGS ?=
DRAWN = FERRY="$(or $(FERRY),$(CARGO_TARGET_DIR)/debug/ferry)" "$(REAL)-etcd/bin/python" -B -m tests.drawn
DRAWN_NEEDS := $(if $(FERRY),,debug-binary) $(REAL)-etcd/.done
.PHONY: drawn
drawn: $(DRAWN_NEEDS)
	$(DRAWN) --seeds $(SEEDS) $(DRAWN_ARGS)

##: lint         all linters, cargo-deny and rustdoc
.PHONY: lint
lint: setup-build+lint lint-files lint-rust deny-fixed doc

##: clean        deletes the build cache and the virtual environments
.PHONY: clean
clean:
	rm -rf -- "$(CARGO_TARGET_DIR)" "$(VENV)" "$(REAL)"-*

.PHONY: help
help:
	@echo 'make TARGET, where TARGET is one of'
	@sed -n 's/^##: /  /p' $(MAKEFILE_LIST)
	@echo 'docs/dev/testing.md lists the long checks.'

# ---- the parts of those

.PHONY: lint-rust
lint-rust: setup-check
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
deny-fixed: setup-build $(VENV)/.deny
	scripts/deny "$(VENV)/bin/cargo-deny" --without-advisories

.PHONY: doc
doc:
	RUSTDOCFLAGS='-D warnings' scripts/dev doc --locked --workspace --no-deps

.PHONY: test-real-quick
test-real-quick: setup-build+clients+working+java debug-binary $(REAL)-working/.done $(REAL)-buildgrid/.done $(REAL)-etcd/.done
	$(call real-test,buildgrid) tests/real/test_buildgrid.py tests/real/test_verify_buildgrid.py & failed=0; \
	  $(call real-test,etcd) tests/real/test_etcd*.py tests/real/test_equal_reads.py tests/real/test_helm.py \
	    tests/real/test_verify_etcd.py tests/real/test_first_session.py tests/real/test_legacy_page.py || failed=1; \
	  wait $$! && exit $$failed
	$(call real-test,working) tests/real/test_sql.py tests/real/test_otlp.py tests/real/test_verify_java.py
	$(call real-test,etcd) tests/real/test_mixed.py

.PHONY: test-refusals
test-refusals: setup-proxies+working debug-binary $(REAL)-etcd/.done $(VENV)/.bench
	FERRY_ENVOY="$(VENV)/bin/envoy" $(call real-test,etcd) tests/real/test_refusals.py

# The first two commands test the judge: with planted faults, and with calls that are not merged.
# The third forces merging, since batches under the default limit depend on timing.
# RELEASE_SEEDS merge calls, and cover every kind of release. ADVICE_SEEDS cover every obstacle.
# ROLLOUT_SEEDS mostly wait for a stop to end, so they all run at once.
# The --legacy runs merge old calls, with both ways in which an old client sees a failure.
# RENAMED_SEEDS cover every way in which a batch reports a refusal.
# SHAPE_SEEDS cover every shape.
# EXISTING_SEEDS cover every planted bug, change and start, with and without a create method.
ROLLOUT_SEEDS := 9,17,19,20,62,69,71,126,151,185
RELEASE_SEEDS := 0,4,7,19,26,27,47,58,66,71,82
ADVICE_SEEDS := 0..5,6,7,8,10,14,15,16,37,61,129015
RENAMED_SEEDS := 0,11,13,16,20,21,29,33,38,62,64,66,67
SHAPE_SEEDS := 0,3,6,8,11,16,19,35,40,41,46,47,54,56
EXISTING_SEEDS := 0,2,3,5,8,12,13,14,17,19,21,35,55,73,75,86,88
.PHONY: test-drawn
test-drawn: $(DRAWN_NEEDS)
	$(call real-test,etcd) -q -p no:cacheprovider tests/drawn
	$(DRAWN) --seeds 0..20 --check --policy direct,forward
	$(DRAWN) --seeds 0..100 --limit permit,window --check
	$(DRAWN) --seeds 0..30 --limit permit,window --check --policy verified
	$(DRAWN) --seeds $(RELEASE_SEEDS) --limit permit,window --check --policy verified --release
	$(DRAWN) --seeds $(ROLLOUT_SEEDS) --limit window --check --policy named --rollout --jobs 10 --no-shrink
	$(DRAWN) --seeds $(ADVICE_SEEDS) --limit permit,window --check --policy advised
	$(DRAWN) --seeds 0..12 --check --legacy --policy direct,forward
	$(DRAWN) --seeds 0..24 --limit permit,window --check --legacy --policy named
	$(DRAWN) --seeds 4,6,8,26,31 --limit permit,window --check --legacy --policy verified
	$(DRAWN) --seeds 2,19,34 --limit permit,window --check --legacy --policy advised
	$(DRAWN) --seeds 0..20 --check --renamed --policy direct,forward
	$(DRAWN) --seeds $(RENAMED_SEEDS) --limit permit,window --check --renamed
	$(DRAWN) --seeds 0..20 --check --shapes --policy direct,forward
	$(DRAWN) --seeds $(SHAPE_SEEDS) --limit permit,window --check --shapes
	$(DRAWN) --seeds $(EXISTING_SEEDS) --existing

.PHONY: test-scoreboard
test-scoreboard:
	$(NEXTEST) $(SIMULATOR) --ignore-default-filter many_seeds

# With the tests' features, so that nothing is compiled twice.
.PHONY: debug-binary
debug-binary:
	scripts/dev test --locked --workspace --no-run

# Downloads run beside the compiler.
.PHONY: test-build test-clients
test-build: setup-build+clients
	$(MAKE) test-clients & failed=0; $(MAKE) debug-binary || failed=1; wait $$! && exit $$failed

test-clients: $(VENV)/.test $(NODE)/.done
	@scripts/tool cargo-nextest >/dev/null

.PHONY: lint-files
lint-files: setup-lint $(VENV)/.lint $(ESLINT)/.done
	NODE_PATH="$(ESLINT)/node_modules" scripts/lint "$(VENV)/bin"

include tests/long.mk benches/benches.mk

# ---- set-up

# Several targets, as in setup-build+clients, report all their missing tools together.
setup-%:
	@scripts/setup $(subst +, ,$*)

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
