# Run `make help` for a list of targets.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
TARGET := $(or $(CARGO_TARGET_DIR),target)
# Makes rustc's allocator use huge pages, which saves it many page faults.
CARGO := MALLOC_CONF=thp:always,metadata_thp:always cargo

.PHONY: help
help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  make %-18s %s\n", $$1, $$2}' Makefile

# Naming an example gives the dependencies the features that they have in the tests, which reuse them.
DEMO_TARGETS := --workspace --bin peermon --example promqltest
.PHONY: demo
demo: web-if-possible ## Build and run a small cluster on loopback; stop it with Ctrl-C
	@dev/xtask/deps.sh build
	@$(CARGO) build --locked $(DEMO_TARGETS)
	@exec "$(TARGET)/debug/peermon" demo

.PHONY: web
web: web/dist/index.html ## Build the web UI, which the binary embeds (needs Node.js)

web/node_modules/.package-lock.json: web/package-lock.json
	cd web && npm ci --no-progress
	@touch $@

web/dist/index.html: web/node_modules/.package-lock.json $(shell find web/src web/index.html web/*.json web/*.mjs -type f)
	cd web && npm run --silent build

.PHONY: web-types
web-types: web/node_modules/.package-lock.json ## Regenerate the web UI's API types from a built binary; PEERMON=target/debug/peermon
	node web/api-types.mjs "$(or $(PEERMON),$(TARGET)/debug/peermon)"
	cd web && npx tsc --noEmit

# The web UI is optional. It is skipped if Node.js cannot be installed, or with WEB_UI=no.
NODE_IS_NEW := process.exit(parseInt(process.versions.node) >= 18 ? 0 : 1)
.PHONY: web-if-possible
web-if-possible:
	@[ "$(WEB_UI)" = no ] || dev/xtask/deps.sh web
	@if [ "$(WEB_UI)" = no ]; then :; \
	elif command -v npm >/dev/null 2>&1 && node -e "$(NODE_IS_NEW)"; then $(MAKE) --no-print-directory web; \
	else echo "Skipping the web UI: it needs Node.js 18 or newer with npm (Debian: apt-get install nodejs npm)." >&2; fi

.PHONY: build
build: web-if-possible ## Build target/release/peermon
	@dev/xtask/deps.sh build
	$(CARGO) build --release --locked -p peermon

.PHONY: build-times
build-times: ## Build the daemon from scratch, and print where the time and the code go; PROFILE=dev
	@dev/xtask/deps.sh build
	@rm -rf "$(TARGET)/build-times"
	@$(CARGO) build --quiet --timings --locked -p peermon --target-dir "$(TARGET)/build-times" \
		--profile "$(or $(PROFILE),dev)" --config 'profile.release.strip = false'
	@dev/xtask/build-times.py "$(TARGET)"/build-times/{cargo-timings/cargo-timing.html,*/peermon}

.PHONY: dist
dist: ## Build the .deb, .rpm, tarball and container image in target/dist; ARCHITECTURES="x86_64 aarch64"
	@dev/xtask/deps.sh dist
	@$(MAKE) --no-print-directory web
	packaging/dist.sh $(ARCHITECTURES)

.PHONY: book
book: check-docs ## Build the documentation in target/book (needs mdbook)
	dev/xtask/book.py build "$(TARGET)/book"

.PHONY: reference
reference: ## Regenerate docs/reference and docs/differences.md
	UPDATE_REFERENCE=1 cargo test --locked -p peermon --bin peermon commands::reference
	UPDATE_REFERENCE=1 cargo test --locked -p peermon-differences --lib page

.PHONY: frozen
frozen: ## Add samples of new peer messages, and the state directory of a new version, to the frozen data
	UPDATE_FROZEN=1 cargo test --locked -p peermon --bin peermon --test integration frozen::

.PHONY: check-docs
check-docs: ## Check the links and test names in the documentation (needs Python)
	dev/xtask/book.py check

# rustfmt does not find modules that a macro declares.
LISTED_MODULES := $(wildcard crates/adapters/collector/src/collect/*.rs \
	crates/adapters/collector/src/collect/*/mod.rs crates/core/diagnosis/src/rules/*.rs)

.PHONY: fmt
fmt: ## Format the Rust code
	cargo fmt --all
	@rustfmt --edition 2024 $(LISTED_MODULES)

.PHONY: lint
lint: ## Check formatting, clippy lints and repository rules
	@dev/xtask/deps.sh build
	cargo fmt --all --check
	@rustfmt --edition 2024 --check $(LISTED_MODULES)
	$(CARGO) clippy --workspace --all-targets --locked -- -D warnings
	cargo xtask all

.PHONY: check
check: lint licences ## Run the lints, the licence check, the web UI's unit tests and the doctests
	if [ -d web/node_modules ]; then cd web && npm test --silent; fi
	cargo test --doc --workspace --locked --quiet

.PHONY: check-rustdoc
check-rustdoc: ## Build the API documentation, and fail on broken links
	RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --document-private-items --locked --quiet

.PHONY: check-features
check-features: ## Check that the daemon builds without its optional features
	cargo clippy -p peermon --no-default-features --locked -- -D warnings

XTASK := "$(TARGET)/debug/xtask"

.PHONY: test-build
test-build:
	@dev/xtask/deps.sh build
	@$(CARGO) build --locked --workspace --tests --bin xtask

.PHONY: test
test: test-build ## Run the tests that need no root and no other programs; ONLY="alerts:: gossip"
	@$(XTASK) test basic $(ONLY)

.PHONY: test-system
test-system: deps web-if-possible test-build ## Install real counterparts, and test with them, namespaces and a browser (root); ONLY=...
	@$(XTASK) test system $(ONLY)

COMMA := ,
.PHONY: simulate
simulate: ## Run whole clusters under faults in virtual time; SEEDS=1..1000 (default: 20,24) OPTIONS=--help
	@dev/xtask/deps.sh build
	@$(CARGO) build --locked --profile simulate --workspace --bin peermon-simulate --example promqltest
	@"$(TARGET)/simulate/peermon-simulate" run $(if $(SEEDS),--seeds $(SEEDS),$(if $(OPTIONS),,--seeds 20$(COMMA)24)) $(OPTIONS)

.PHONY: test-count
test-count: test-build ## Print the number of tests in each command
	@$(XTASK) count

# The parts that `#[ignore = "release/PART: reason"]` can name. The test runner reads this line.
TEST_PARTS := simulation ageing daemons network hardware packages recipes upgrade reference old-data soak lab
PARTS := $(TEST_PARTS) builds fuzz scenarios current-system current-reference current-old-data
RELEASE_BUILD := $(if $(PEERMON),,build)
RELEASE_BINARY := $(abspath $(or $(PEERMON),$(TARGET)/release/peermon))

.PHONY: test-release
test-release: ## Run the long tests, or some parts of them (root, quiet machine); PART=... ONLY=... PEERMON=FILE
	$(if $(filter-out $(PARTS),$(PART)),$(error PART must be one of: $(PARTS)))
	@$(MAKE) --no-print-directory --keep-going $(addprefix part-,$(or $(PART),$(PARTS)))

$(addprefix part-,$(filter-out lab,$(TEST_PARTS))): part-%:
	@$(MAKE) --no-print-directory test-build
	@$(if $(PEERMON),PEERMON="$(RELEASE_BINARY)") $(PART_ENV) $(XTASK) test release/$* $(ONLY)

part-daemons part-network: release-deps web-if-possible
part-upgrade part-reference part-old-data: deps
part-hardware part-packages part-recipes: release-deps $(RELEASE_BUILD)
part-soak: deps $(RELEASE_BUILD)
part-hardware: PART_ENV = GUEST_PEERMON="$(RELEASE_BINARY)"
part-packages part-recipes: PART_ENV = PACKAGED_BINARY="$(RELEASE_BINARY)"
part-upgrade: PART_ENV = NEXT_PEERMON="$$(dev/xtask/next-version.sh)"
part-soak: PART_ENV = SOAK_PEERMON="$(RELEASE_BINARY)" SOAK_DURATION="$(DURATION)" SOAK_SEED="$(SEED)" SOAK_NODES="$(or $(NODES),8)"
part-fuzz: fuzz
# These seeds have each shown a fault that is now fixed.
part-scenarios: simulate
	@"$(TARGET)/simulate/peermon-simulate" run --condensed --seeds 624,842,843,1015,1042,1098,1122,1208,1209,1218

# 50 daemons need the optimised build. LAB_DAY and LAB_NIGHT give the lengths in seconds.
part-lab:
	$(CARGO) test --locked --profile simulate --workspace --test simulated -- --ignored lab::fifty

part-builds: check-rustdoc check-features $(RELEASE_BUILD) test-build
	@PANIC_PEERMON="$(RELEASE_BINARY)" $(XTASK) test basic sources::panics

part-current-system: deps test-build
	@dev/xtask/current-references.sh $(XTASK) test system $(or $(ONLY),Prometheus Alertmanager)

part-current-reference part-current-old-data: part-current-%: deps
	@dev/xtask/current-references.sh $(MAKE) --no-print-directory part-$*

.PHONY: release-deps
release-deps:
	@dev/xtask/deps.sh long

.PHONY: soak
soak: part-soak ## Run NODES (8) daemons under faults for DURATION (900) seconds (root); PEERMON=FILE SEED=N

.PHONY: fuzz
fuzz: ## Fuzz each parser for DURATION (10) seconds; TARGETS="dns-query stamp"
	@dev/xtask/deps.sh fuzz
	@dev/fuzz/run.sh "$(or $(DURATION),10)" $(TARGETS)

.PHONY: licences
licences: ## Check the licences of all dependencies
	dev/xtask/cargo-deny.sh --workspace --locked check licenses

.PHONY: audit
audit: ## Check dependencies against the RustSec advisories (needs internet access)
	dev/xtask/cargo-deny.sh --workspace --locked check advisories

# Large simulations access gigabytes at random. These settings make glibc use huge pages for the heap.
HUGE_PAGES := GLIBC_TUNABLES=glibc.malloc.hugetlb=1:glibc.malloc.top_pad=0x4000000:glibc.malloc.mmap_threshold=0x1000000
BENCH_PROFILE := $(if $(filter gossip,$(NAME)),sim,release)
BENCH_RUNS_DAEMONS := $(filter-out gossip placement,$(NAME))
.PHONY: bench
bench: $(if $(BENCH_RUNS_DAEMONS),$(RELEASE_BUILD)) ## Run a benchmark, or list them; NAME=site OPTIONS=--help PEERMON=FILE
	@dev/xtask/deps.sh $(if $(BENCH_RUNS_DAEMONS),bench,build)
	@$(CARGO) build --locked --profile $(BENCH_PROFILE) -p peermon-bench
	@$(if $(filter gossip,$(NAME)),$(HUGE_PAGES)) "$(TARGET)/$(BENCH_PROFILE)/peermon-bench" \
		--peermon "$(RELEASE_BINARY)" $(or $(NAME),--help) $(OPTIONS)

.PHONY: deps
deps: ## Install the Debian packages that the system tests need, or list them if not root
	@dev/xtask/deps.sh test

.PHONY: clean
clean: ## Remove build output
	cargo clean
