# Shortcuts for a new machine. Use cargo and rhumb directly for everything else.

# rustup installs cargo here, but only new shells have it in PATH.
export PATH := $(HOME)/.cargo/bin:$(PATH)

# `up` and `test` share a development build without the features that only some clusters need. `BUILD=` adds them.
# Benchmarks use `cargo build --release`.
BUILD := --no-default-features
LEFT_OUT := limits in Redis, the export of usage records, and backups
# The first build takes 15 minutes of CPU time on a fast machine, and up to three times that on a slow one.
BUILD_MINUTES = $$(( 15 / $$(nproc) + 1 )) to $$(( 45 / $$(nproc) + 3 ))
TARGET := $(or $(CARGO_TARGET_DIR),target)
RHUMB := $(TARGET)/debug/rhumb

.DEFAULT_GOAL := help
.PHONY: help up test clients packages prepare

help: ## List the targets
	@sed -n 's/^\([a-z]*\):.*## \(.*\)/  make \1\t\2/p' $(MAKEFILE_LIST)

up: prepare ## Build Rhumb and start a sandbox with three regions (MODEL=… for another model, Ctrl-C to stop)
	@[ -x $(RHUMB) ] || echo "The first build takes about $(BUILD_MINUTES) minutes on $$(nproc) cores. Later ones take seconds."
	cargo build --package rhumb $(BUILD)
	$(RHUMB) up $(if $(MODEL),--model $(MODEL))

test: prepare ## Run the tests, except those for Redis, the export of usage records, and backups
	@if command -v cargo-nextest >/dev/null; then \
		echo cargo nextest run --workspace $(BUILD); cargo nextest run --workspace $(BUILD); \
	else \
		echo cargo test --workspace $(BUILD); cargo test --workspace $(BUILD); \
	fi
	@$(if $(findstring no-default,$(BUILD)),echo "Not tested: $(LEFT_OUT). To test them too: make test BUILD=")

clients: prepare ## Run SDKs, frameworks and coding agents against sandboxes, in their newest and oldest versions
	tests/clients/run --oldest

packages: ## Build a Debian package, a tarball, a wheel and a Dockerfile, in target/packages
	@scripts/prepare python3
	cargo build --locked --profile dist --package rhumb
	rm -rf $(TARGET)/packages
	strip -o $(TARGET)/dist/rhumb-stripped $(TARGET)/dist/rhumb
	packaging/build $(TARGET)/dist/rhumb-stripped $(TARGET)/packages

prepare: ## Install what the build needs (Debian, Ubuntu)
	@scripts/prepare
