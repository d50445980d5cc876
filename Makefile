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
	@[ -x "$(TARGET)/debug/peermon" ] || echo "The first build compiles about 400 crates, which takes about 8 minutes on two cores. Later ones are much faster."
	@$(CARGO) build --locked $(DEMO_TARGETS)
	@exec "$(TARGET)/debug/peermon" demo

HAS_NODE := command -v npm >/dev/null && node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)'
NEEDS_NODE := it needs Node.js 26 or later with npm, from https://nodejs.org.

.PHONY: web
web: web/dist/index.html ## Build the web UI, which the binary embeds (needs Node.js)

web/node_modules/.package-lock.json: web/package-lock.json
	@$(HAS_NODE) || { echo "Cannot build the web UI: $(NEEDS_NODE)" >&2; exit 1; }
	cd web && npm ci --no-progress
	@touch $@

web/dist/index.html: web/node_modules/.package-lock.json $(shell find web/src web/index.html web/*.json web/*.mjs -type f)
	cd web && npm run --silent build

.PHONY: web-types
web-types: web/node_modules/.package-lock.json ## Regenerate the web UI's API types from a built binary; PEERMON=target/debug/peermon
	node web/api-types.mjs "$(or $(PEERMON),$(TARGET)/debug/peermon)"
	cd web && npx tsc --noEmit

# The web UI is optional. It is skipped without Node.js, or with WEB_UI=no.
.PHONY: web-if-possible
web-if-possible:
	@if [ "$(WEB_UI)" = no ]; then :; \
	elif $(HAS_NODE); then $(MAKE) --no-print-directory web; \
	else echo "Skipping the web UI: $(NEEDS_NODE)" >&2; fi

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
dist: ## Build the .deb, .rpm, tarball, wheel, container image, symbols and peermon-path in target/dist; ARCHITECTURES="x86_64 aarch64"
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

.PHONY: check-scripts
check-scripts: ## Lint and type-check the Python, shell and JavaScript files
	@dev/xtask/deps.sh scripts
	dev/xtask/check-scripts.py

.PHONY: check
check: check-scripts lint ## Run the lints, the licence check, the web UI's unit tests and the doctests
	dev/xtask/cargo-deny.sh --workspace --locked check licenses
	if [ -d web/node_modules ]; then cd web && npm test --silent; fi
	cargo test --doc --workspace --locked --quiet

XTASK := "$(TARGET)/debug/xtask"

.PHONY: test-build
test-build:
	@dev/xtask/deps.sh build
	@$(CARGO) build --locked --workspace --tests --bin xtask

.PHONY: test
test: test-build ## Run the tests that need no root and no other programs; ONLY="alerts:: gossip"
	@$(XTASK) test basic $(ONLY)
	@if [ -z "$(ONLY)" ] && [ -d web/node_modules ]; then $(MAKE) --no-print-directory test-web-types; fi

.PHONY: test-web-types
test-web-types: web/node_modules/.package-lock.json ## Test that the web UI's API types are those of a built binary; PEERMON=target/debug/peermon
	@node web/api-types.mjs --check "$(or $(PEERMON),$(TARGET)/debug/peermon)"

.PHONY: test-system
test-system: deps web-if-possible test-build ## Install real counterparts, and test with them, namespaces and a browser (root); ONLY=...
	@$(XTASK) test system $(ONLY)

COMMA := ,
.PHONY: simulate
simulate: ## Run whole clusters under faults in virtual time; SEEDS=1..1000 (default: 20,24) OPTIONS=--help
	@dev/xtask/deps.sh build
	@$(CARGO) build --locked --profile simulate --workspace --bin peermon-simulate --example promqltest
	@"$(TARGET)/simulate/peermon-simulate" run $(if $(SEEDS),--seeds $(SEEDS),$(if $(OPTIONS),,--seeds 20$(COMMA)24)) $(OPTIONS)

# The parts that `#[ignore = "release/PART: reason"]` can name. The test runner reads this line.
TEST_PARTS := simulation ageing daemons network hardware packages recipes upgrade reference old-data lab month
PARTS := $(TEST_PARTS) soak builds fuzz scenarios current-system current-reference current-old-data
RELEASE_BUILD := $(if $(PEERMON),,build)
RELEASE_BINARY := $(abspath $(or $(PEERMON),$(TARGET)/release/peermon))

.PHONY: test-release
test-release: ## Run the long tests, or some parts of them (root, quiet machine); PART=... ONLY=... PEERMON=FILE
	$(if $(filter-out $(PARTS),$(PART)),$(error PART must be one of: $(PARTS)))
	@failed=; for part in $(or $(PART),$(PARTS)); do dev/xtask/release-part.sh $$part || failed+=" $$part"; done; \
	[ -z "$$failed" ] || { echo "These parts failed:$$failed" >&2; exit 1; }

.PHONY: soak
soak: ## Run NODES (two per CPU) daemons under faults for DURATION (900) seconds (root); PEERMON=FILE SEED=N
	@dev/xtask/release-part.sh soak

.PHONY: fuzz
fuzz: ## Fuzz each parser for DURATION (10) seconds; TARGETS="dns-query stamp"
	@dev/xtask/deps.sh fuzz
	@dev/fuzz/run.sh "$(or $(DURATION),10)" $(TARGETS)

.PHONY: audit
audit: ## Check the crates and the web UI's packages for advisories (needs internet access)
	dev/xtask/cargo-deny.sh --workspace --locked check advisories
	cd web && npm audit --omit dev

# Large simulations access gigabytes at random. These settings make glibc use huge pages for the heap.
HUGE_PAGES := GLIBC_TUNABLES=glibc.malloc.hugetlb=1:glibc.malloc.top_pad=0x4000000:glibc.malloc.mmap_threshold=0x1000000
BENCH_RUNS_DAEMONS := $(filter-out gossip placement,$(NAME))
.PHONY: bench
bench: $(if $(BENCH_RUNS_DAEMONS),$(RELEASE_BUILD)) ## Run a benchmark, or list them; NAME=site OPTIONS=--help PEERMON=FILE
	@dev/xtask/deps.sh $(if $(filter why,$(NAME)),long,$(if $(BENCH_RUNS_DAEMONS),bench,build))
	@$(CARGO) build --locked --release -p peermon-bench
	@$(if $(filter gossip,$(NAME)),$(HUGE_PAGES)) "$(TARGET)/release/peermon-bench" \
		--peermon "$(RELEASE_BINARY)" $(or $(NAME),--help) $(OPTIONS)

.PHONY: deps
deps: ## Install the Debian packages that the system tests need, or list them if not root
	@dev/xtask/deps.sh test
