# Shortcuts for a new machine. Use cargo and rhumb directly for everything else.

# rustup installs cargo here, but only new shells have it in PATH.
export PATH := $(HOME)/.cargo/bin:$(PATH)

# `up` and `test` share a development build without the features that only some clusters need. `BUILD=` adds them.
# Benchmarks use `cargo build --release`.
BUILD := --no-default-features
LEFT_OUT := limits in Redis, the export of usage records, backups, models in buckets, GPUs, Kubernetes and AWS
# The first build takes 15 minutes of CPU time on a fast machine, and up to three times that on a slow one.
BUILD_MINUTES = $$(( 15 / $$(nproc) + 1 )) to $$(( 45 / $$(nproc) + 3 ))
DENY := 0.19.0
MDBOOK := 0.5.2
TARGET := $(or $(CARGO_TARGET_DIR),target)
RHUMB := $(TARGET)/debug/rhumb
IS_PGO = $(filter-out 0,$(PGO))
# A profile only fits a build of the same packages. With --target, build scripts are not instrumented.
HOST = $(shell rustc --print host-tuple)
BUILD_DIST = cargo build --locked --profile dist --package rhumb --package rhumb-terraform-provider $(if $(IS_PGO),--target $(HOST))
DIST = $(TARGET)$(if $(IS_PGO),/$(HOST))/dist
PROFILE = $(abspath $(TARGET))/instrumented/rhumb.profdata

.DEFAULT_GOAL := help
.PHONY: help up test docs reference check-all lint features ruff mypy deny test-long full-disk promises clients engines kernels fleets stores dns drills sabotage hosts edge-speed monitoring console api examples upgrade test-terraform fuzz traces measurements packages program prepare
# The suites measure time, so they do not run concurrently.
.NOTPARALLEL:

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

up: prepare ## Build Rhumb and start a sandbox with three regions (MODEL=… for another model, Ctrl-C to stop)
	@[ -x $(RHUMB) ] || echo "The first build takes about $(BUILD_MINUTES) minutes on $$(nproc) cores. Later ones take seconds."
	cargo build --package rhumb --package rhumb-workspace-hack $(BUILD)
	$(RHUMB) up $(if $(MODEL),--model $(MODEL))

test: prepare ## Run the tests, except those of the features that only some clusters need
	@$(if $(findstring no-default,$(BUILD)),,scripts/prepare redis-server python3)
	@if command -v cargo-nextest >/dev/null; then \
		echo cargo nextest run --workspace --tests $(BUILD); cargo nextest run --workspace --tests $(BUILD); \
	else \
		echo cargo test --workspace $(BUILD); cargo test --workspace $(BUILD); \
	fi
	@$(if $(findstring no-default,$(BUILD)),echo "Not tested: $(LEFT_OUT). To test them too: make test BUILD=")

docs: ## Build the manual as a site with search, in target/docs
	tool=$$(scripts/cache.py --conda mdbook mdbook=$(MDBOOK) || \
		scripts/cache.py mdbook $(MDBOOK) cargo install --locked mdbook@$(MDBOOK) --root) && \
	"$$tool/bin/mdbook" build docs

reference: program ## Rewrite the generated pages of the manual, and the dashboards
	RHUMB=$(RHUMB) scripts/reference/generate
	packaging/monitoring/generate

SUITES := lint features deny test-long full-disk promises clients engines kernels fleets stores dns drills sabotage edge-speed monitoring console api examples upgrade hosts test-terraform
check-all: ## Run those of the following twenty-two that have not passed on this commit; all take about eight hours on two cores
	@scripts/check-all $(SUITES)

lint: prepare ruff mypy ## Run rustfmt, clippy, ruff and mypy
	cargo fmt --all --check
	scripts/unify-features --check
	cargo clippy --workspace --all-targets -- -D warnings

features: prepare ## Compile what `make lint` leaves out: the lean build, the feature kafka and the fuzz targets
	cargo clippy --workspace --all-targets --no-default-features -- -D warnings
	cargo clippy --workspace --all-targets --features kafka -- -D warnings
	cargo check --package rhumb --no-default-features
	cp Cargo.lock tests/fuzz
	cargo check --manifest-path tests/fuzz/Cargo.toml --target-dir $(TARGET)

ruff:
	ruff=$$(scripts/cache.py --pip ruff ruff==0.17.9)/bin/ruff && \
	{ git ls-files '*.py'; git grep --files-with-matches '^#!/usr/bin/env python3'; } | xargs "$$ruff" check --no-cache --select E9,F

# For the scripts that run on hosts, those that generate files, the test harness and the upgrade tests.
mypy:
	mypy=$$(scripts/cache.py --pip mypy mypy==2.5.0 $$(grep -o 'pytest==[0-9.]*' scripts/pytest))/bin/mypy && \
	"$$mypy" --strict --scripts-are-modules --ignore-missing-imports --cache-dir=/dev/null terraform/modules/*/files/*.py packaging/monitoring/*.py packaging/monitoring/generate scripts/unify-features scripts/lock-engines scripts/cache.py tests/harness tests/upgrade && \
	"$$mypy" --strict --scripts-are-modules --cache-dir=/dev/null scripts/reference/*.py scripts/reference/generate

deny: prepare ## Check the licences, bans and sources of dependencies
	tool=$$(scripts/cache.py --conda cargo-deny cargo-deny=$(DENY) || \
		scripts/cache.py cargo-deny $(DENY) cargo install --locked cargo-deny@$(DENY) --root) && \
	"$$tool/bin/cargo-deny" --all-features check licenses bans sources

test-long: ## Run the tests of all default features, with the long form of each simulation
	@scripts/prepare faketime
	RHUMB_LONG=1 NEXTEST_PROFILE=long $(MAKE) --no-print-directory test BUILD=

full-disk: prepare ## Test the usage log on a file system that is really full (needs root)
	cargo $$([ $$(id -u) = 0 ] || echo "--config=target.$(HOST).runner='sudo'") \
		test --workspace --test usage $(BUILD) full_disk:: -- --ignored

promises: program ## Try every way in against every rule, and everything that is stored against every event
	scripts/pytest tests/promises --binary $(RHUMB)

clients: program ## Run SDKs, frameworks and coding agents against sandboxes, in their newest and oldest versions
	RHUMB=$(RHUMB) tests/clients/run --oldest

engines: program ## Kill and stop llama.cpp, Ollama and a mock of vLLM under load, test each dialect, and the built-in engine's bits and JSON
	@scripts/prepare faketime
	scripts/pytest tests/harness tests/engines --binary $(RHUMB)

kernels: prepare ## Compare the bits of the built-in engine's kernels on Arm, on x86 without FMA and with AVX-512, under QEMU and Bochs
	@scripts/prepare qemu-aarch64=qemu-user aarch64-linux-gnu-g++=crossbuild-essential-arm64
	@scripts/prepare bochs bochs=bochs-term bochs=bochsbios bochs=vgabios cpio genisoimage
	tests/emulated-kernels

fleets: program ## Scale llama.cpp under agents and in Kubernetes, and break fake GPUs (needs root)
	@scripts/prepare faketime
	scripts/pytest tests/fleets --binary $(RHUMB)
	cargo build --workspace --example drive
	control-plane/scalers/tests/platforms $(TARGET)/debug/examples/drive

stores: program ## Use emulators of S3, GCS and Azure, and fetch models from Hugging Face
	scripts/pytest tests/fleets -m stores --binary $(RHUMB)

dns: program ## Test the global name with a validating resolver, an ACME CA, moto and OpenAI's SDK (needs root)
	@scripts/prepare dig=bind9-dnsutils pebble faketime ip=iproute2 openssl curl
	scripts/pytest -m dns -n2 --binary $(RHUMB)

drills: program ## Run all drills, also with the imitation of vLLM, and for longer under random faults
	@scripts/prepare faketime redis-server jq
	RHUMB=$(RHUMB) tests/drills all
	RHUMB=$(RHUMB) tests/drills vllm
	$(RHUMB) drill run voters-under-random-faults five-voters-under-random-faults --duration 150s --attempts 3

sabotage: program ## Check that each drill fails without its safeguard
	@scripts/prepare faketime redis-server jq
	RHUMB=$(RHUMB) tests/drills sabotage

# The recorded figures are of CI's build. Sixteen codegen units inline less.
edge-speed: prepare ## Compare what a request costs an edge with the recorded figures, in a development and a release build
	@scripts/prepare valgrind
	CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=1 cargo build --workspace --bins
	tests/bench/edge-speed --binary $(RHUMB) --short
	cargo build --release --package rhumb
	tests/bench/edge-speed --binary $(TARGET)/release/rhumb --instructions

monitoring: program ## Test alerts, dashboards and traces with Prometheus, Alertmanager and an OTLP receiver
	@scripts/prepare prometheus prometheus-alertmanager
	scripts/pytest -m monitoring -n0 --binary $(RHUMB)

console: program ## Test the console in Chromium, with axe-core and an OIDC provider
	@scripts/prepare chromium
	scripts/pytest -m console -n0 --binary $(RHUMB)

api: program ## Test the admin API with schemathesis and curl
	@scripts/prepare curl jq
	scripts/pytest -m api -n0 --binary $(RHUMB)

examples: program ## Check the output that task pages and the runbook show (REWRITE=1 replaces it with the real output)
	@scripts/prepare curl jq faketime openssl
	scripts/pytest tests/manual -n0 --binary $(RHUMB) $(if $(REWRITE),--rewrite)

upgrade: program ## Run earlier releases alongside this one, upgrade, and roll back
	scripts/pytest tests/upgrade -m upgrade -n0 --binary $(RHUMB)

hosts: program ## Install each package format, and follow the manual on hosts with systemd (needs root)
	$$([ $$(id -u) = 0 ] || echo sudo) tests/hosts/run --binary $(RHUMB)
	$$([ $$(id -u) = 0 ] || echo sudo) tests/hosts/run drills --binary $(RHUMB)
	$$([ $$(id -u) = 0 ] || echo sudo) tests/hosts/run start --binary $(RHUMB)
	$$([ $$(id -u) = 0 ] || echo sudo) tests/hosts/unattended --binary $(RHUMB)

test-terraform: program ## Test the Terraform modules against moto and on booted hosts, the provider and the Helm chart (needs root)
	$$([ $$(id -u) = 0 ] || echo sudo) tests/terraform/run --binary $(RHUMB)

fuzz: prepare ## Fuzz each parser of untrusted input for 30 s (SECONDS=… for another time, TARGETS=… for some)
	tests/fuzz/run $(or $(SECONDS),30) $(TARGETS)

traces: prepare ## Replay mooncake_conversation.jsonl in the simulator (RHUMB_TRACES=DIR names its directory)
	cargo test --package rhumb-simulator --test simulator a_recorded_trace -- --ignored --nocapture

measurements: prepare ## Run the tests that measure the sizes of the manual, which need some gigabytes of memory
	cargo test --package rhumb-edge --test edge crowd:: -- --ignored --nocapture
	cargo test --package rhumb-control-plane --test control_plane size:: -- --ignored --nocapture --test-threads 1
	cargo test --package rhumb-raft --lib large_pool -- --ignored --nocapture
	cargo test --package rhumb-raft --lib large_cluster --release -- --ignored --nocapture

packages: ## Build a Debian package, a tarball, a wheel, a Dockerfile, the Helm chart and the Terraform provider, in target/packages (PGO=1 for a faster edge)
	@scripts/prepare python3
ifneq ($(IS_PGO),)
	tests/bench/train --check
	RUSTFLAGS="$$RUSTFLAGS -Cprofile-generate" $(BUILD_DIST) --bin rhumb --target-dir $(TARGET)/instrumented
	tests/bench/train $(TARGET)/instrumented/$(HOST)/dist/rhumb $(PROFILE)
	RUSTFLAGS="$$RUSTFLAGS -Cprofile-use=$(PROFILE)" $(BUILD_DIST)
else
	$(BUILD_DIST)
endif
	rm -rf $(TARGET)/packages
	strip -o $(DIST)/rhumb-stripped $(DIST)/rhumb
	strip -o $(DIST)/provider-stripped $(DIST)/terraform-provider-rhumb
	packaging/build $(DIST)/rhumb-stripped $(TARGET)/packages --provider $(DIST)/provider-stripped
	tar -C packaging/helm -czf $(TARGET)/packages/rhumb-chart.tgz rhumb

program: prepare
	cargo build --workspace --bins

prepare: ## Install what the build needs (Debian, Ubuntu)
	@scripts/prepare
