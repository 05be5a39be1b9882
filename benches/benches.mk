# The benchmarks, which `make bench NAME=…` runs. docs/performance.md has their methods.

BENCH_ARGS ?=
BENCHMARKS := $(shell sed -n 's/^bench-\([a-z]*\):.*/\1/p' $(lastword $(MAKEFILE_LIST)))
SUITE := scripts/dev bench --locked --bench suite --
MEASURED := $(or $(FERRY),$(CARGO_TARGET_DIR)/release/ferry)
REAL_SERVERS := buildgrid etcd milvus kserve
# A script in a virtual environment. It starts its servers as the tests do.
in-python = FERRY="$(MEASURED)" PYTHONPATH=tests/real "$(REAL)-$(1)/bin/python" -B benches/servers/$(2).py

##: bench        one benchmark: NAME=working, for example (BENCH_ARGS=--help; FERRY=binary skips the build)
.PHONY: bench release-sidecar $(BENCHMARKS:%=bench-%)
bench:
	$(if $(filter $(NAME),$(BENCHMARKS)),,$(error set NAME to one of: $(BENCHMARKS)))
	@$(MAKE) bench-$(NAME)

release-sidecar:
	$(if $(FERRY),,cargo build $(CARGO_FLAGS) $(SIDECAR))

bench-working: release-sidecar setup-working $(REAL)-working/.done
	$(call in-python,working,working_servers) $(BENCH_ARGS)

bench-real: release-sidecar setup-bench $(REAL_SERVERS:%=$(REAL)-%/.done)
	for server in $(REAL_SERVERS); do $(call in-python,$$server,real) $$server $(BENCH_ARGS); done

bench-equal: release-sidecar setup-bench $(REAL)-etcd/.done
	$(call in-python,etcd,equal) $(BENCH_ARGS)

bench-unbatched: release-sidecar setup-bench $(REAL)-etcd/.done $(VENV)/.bench
	FERRY_ENVOY="$(VENV)/bin/envoy" $(call in-python,etcd,unbatched) $(BENCH_ARGS)

bench-direct: release-sidecar $(REAL)-etcd/.done
	$(call in-python,etcd,direct) $(BENCH_ARGS)

bench-proxies: release-sidecar setup-proxies $(VENV)/.bench
	cp "$(MEASURED)" "$(CACHE)/ferry-sidecar"
	FERRY_SIDECAR="$(CACHE)/ferry-sidecar" FERRY_ENVOY="$(VENV)/bin/envoy" $(SUITE) proxies $(BENCH_ARGS)

bench-costs: release-sidecar setup-proxies
	cp "$(MEASURED)" "$(CACHE)/ferry-sidecar"
	FERRY_SIDECAR="$(CACHE)/ferry-sidecar" $(SUITE) costs $(BENCH_ARGS)

bench-overload:
	$(SUITE) overload $(BENCH_ARGS)

bench-wire:
	$(SUITE) wire $(BENCH_ARGS)

bench-store: setup-build $(CACHE)/ferry-$(RELEASE)-release
	$(if $(FERRY),FERRY_BUILD="$(FERRY)") FERRY_RELEASED="$(CACHE)/ferry-$(RELEASE)-release" \
	  FERRY_PLOT="$(CACHE)/store.svg" $(SUITE) store $(BENCH_ARGS)

bench-mix: $(if $(FERRY),,setup-build) $(REAL)-etcd/.done
	$(if $(FERRY),,scripts/dev build $(CARGO_FLAGS))
	$(call in-python,etcd,mix) $(BENCH_ARGS)

bench-guards:
	scripts/dev test $(CARGO_FLAGS) --test main what_each_attack_costs_other_callers -- --ignored --nocapture

bench-library:
	cargo bench --locked --package ferry-library-bench

bench-limiter:
	cargo bench --locked --package ferry-simulator -- $(BENCH_ARGS)
