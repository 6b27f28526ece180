# Commands for development. `make` alone lists them. Each target installs missing tools, or prints what to
# install.

# One directory for all targets, so that they share the compiled dependencies.
export CARGO_TARGET_DIR ?= $(CURDIR)/target
# Where rustup puts cargo, for shells that were opened before it was installed.
export PATH := $(PATH):$(HOME)/.cargo/bin
# Also for the projects that tests build outside of the checkout, where rust-toolchain.toml does not count.
export RUSTUP_TOOLCHAIN := $(shell .ci/toolchain)
# Go downloads no other toolchain. Recipes in which it downloads modules also source tests/guests/go-env.sh.
export GOTOOLCHAIN := local
TOOLS := $(HOME)/.cache/statehouse-tools

# The processor to build and package for, by Debian's name. Only the command line sets it.
ARCH :=
CROSS := $(if $(ARCH),$(filter-out $(shell dpkg --print-architecture),$(ARCH)))
ifneq ($(filter-out arm64,$(CROSS)),)
$(error cannot build for ARCH=$(ARCH): use ARCH=arm64, or leave it out for this processor)
endif
ifneq ($(and $(CROSS),$(filter-out build package,$(MAKECMDGOALS))),)
$(error ARCH=$(ARCH) works only with `make build` and `make package`)
endif
PACKAGED := $(CARGO_TARGET_DIR)/$(if $(CROSS),aarch64-unknown-linux-gnu/release,dist)/statehouse
# The commit of the last release, the only one from which a cluster is upgraded node by node.
LAST_RELEASE := 4ce0faf
# The commit of 0.5.0, whose end users shared instances, and whose snapshots of resident machines were unproven.
OLD_RELEASE := de3eb26

CARGO_TEST := cargo test --locked
# Builds the program with the dependencies' features that tests add, so that `make test` has done it already.
TESTED_BUILD := $(CARGO_TEST) --test cli --no-run
TESTED := "$$CARGO_TARGET_DIR/debug/statehouse"
WITH_TESTED := tests/harness/with-program $(TESTED)
GUIDES := $(WITH_TESTED) python3 -B tests/typed/guides.py

# The programs of the integration tests. Only its own suites build `etcd`.
TESTS := $(filter-out etcd,$(patsubst tests/%.rs,%,$(subst /main.rs,.rs,$(wildcard tests/*.rs tests/*/main.rs))))
NEW_SEED = $(shell shuf --input-range 1-999999 --head-count 1)

# rustc is quicker with huge pages, which Linux may give only to allocators that ask for them. Statehouse's allocator
# reads the same variable, so targets that run the program do not set it.
ifneq ($(wildcard /sys/kernel/mm/transparent_hugepage),)
build build-demo build-tests build-last-release lint-rust doc: export MALLOC_CONF ?= thp:always,metadata_thp:always
endif

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-17s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: demo
demo: build-demo ## start three nodes, upload a typed machine, kill and restart the leader, compare the replicas
	@tests/demo.sh "$$CARGO_TARGET_DIR/debug/statehouse"

.PHONY: build-demo
build-demo: prepare
	cargo build --locked

.PHONY: quick
quick: lint-format test-tidy lint-shell test-components ## run the parts of lint and test that need no build of the program

.PHONY: test
test: test-tidy test-components test-host ## run the tests that need no other servers, clients or languages than Rust and C
test-components test-host: export PROPTEST_RNG_SEED ?= 1

.PHONY: test-tidy
test-tidy: prepare
	$(CARGO_TEST) --package tidy

.PHONY: test-components
test-components: prepare
	tests/guests/install rust c
	CARGO_TARGET_DIR="$$CARGO_TARGET_DIR/guests" guests/build.sh --check
	CARGO_TARGET_DIR="$$CARGO_TARGET_DIR/guests" cargo test --locked --manifest-path guests/Cargo.toml \
		--workspace --exclude componentize

# The tests in node compare speeds, so they run alone. Those in cli, cluster and lockstep often wait for timeouts and
# elections, so they run beside the others.
.PHONY: test-host
test-host: build-tests
	tests/guests/install rust c
	$(CARGO_TEST) --test node
	printf '%s\n' "--test cli -- --test-threads $${RUST_TEST_THREADS:-$$(($$(nproc) + 4))}" \
		'--test cluster --test lockstep' \
		'--workspace --exclude tidy --lib --bins $(addprefix --test ,$(filter-out cli cluster lockstep node,$(TESTS)))' \
		'--workspace --doc' | xargs -L 1 -P 3 $(CARGO_TEST)
	$(GUIDES) readme kv contract

.PHONY: build-tests
build-tests: prepare
	$(CARGO_TEST) --workspace --tests --no-run

PROJECT_SUITES := $(addprefix test-projects-,rust go python js ts c zig)
SUITES := check-libraries lint doc manual check-macos test $(PROJECT_SUITES) $(addprefix test-,upgrade-last upgrade-old auction \
	system typed sqlite rust go python javascript other-guests programs compilers packages s3 standby succession erasure way-back disks console deploy libraries bindings peers \
	closed applications guides capacity plateau java public web simulation clients kubernetes races interpreter crate install package)

.PHONY: test-all
test-all: ## run every check and suite, and list their results (as root; hours; SUITES='test-s3 test-go' selects)
	.ci/steps 2h $(SUITES)

.PHONY: test-races
test-races: prepare ## run the host's tests while threads pause at random (ARGS='--test cluster' selects some)
	tests/guests/install rust c
	CLUSTER_SEED=$(or $(CLUSTER_SEED),$(NEW_SEED)) tests/races/run $(ARGS)

.PHONY: test-races-short
test-races-short: prepare ## the part of test-races in which nodes stop, and watches and sessions move
	tests/races/run --test cluster -- shutdown:: watches:: sessions::

.PHONY: test-system
test-system: prepare ## move money through failures, rollbacks and restores for SYSTEM_MINUTES=10, with a new seed
	SYSTEM_MINUTES=$(or $(SYSTEM_MINUTES),10) SYSTEM_SEED=$(or $(SYSTEM_SEED),$(NEW_SEED)) \
		SYSTEM_PAUSE_SECONDS=$(or $(SYSTEM_PAUSE_SECONDS),20) $(CARGO_TEST) --test lockstep system:: -- --nocapture

.PHONY: test-interpreter
test-interpreter: prepare ## compare compiled guests with wasmtime's interpreter (compiles wasmtime again)
	$(CARGO_TEST) --package statehouse-internal-runtime --features pulley --lib also_in_code

.PHONY: test-clients
test-clients: prepare ## compare with a real etcd, and run etcd's clients: etcdctl, Go, Python, Node, Rust, Java, curl
	tests/etcd/install go python node rust java
	$(CARGO_TEST) --test etcd -- --include-ignored --skip coredns_ --skip kubernetes_

.PHONY: test-kubernetes
test-kubernetes: prepare ## run Kubernetes' storage tests and CoreDNS on etcd's API
	tests/etcd/install go python coredns kubernetes
	$(CARGO_TEST) --test etcd -- --ignored coredns_ kubernetes_

# The ignored tests of the command line, except those of test-disks, test-s3 and test-standby. Parts of their names select a language.
GUEST_TESTS := $(CARGO_TEST) --test cli -- --ignored --skip faults:: --skip operations:: --skip full_disk
OF_RUST := _rust_ ::rust
OF_GO := _go_ ::go_ ::go::
OF_PYTHON := python componentize_py
OF_JAVASCRIPT := javascript typescript componentize_js

.PHONY: test-guests
test-guests: test-rust test-go test-python test-javascript test-other-guests ## build and run machines in all languages

.PHONY: test-rust
test-rust: prepare ## the part of test-guests for Rust
	tests/guests/install rust rust-wasi
	$(GUEST_TESTS) $(OF_RUST)

.PHONY: test-go
test-go: prepare ## the part for Go
	tests/guests/install go
	. tests/guests/go-env.sh && $(GUEST_TESTS) $(OF_GO)

.PHONY: test-python
test-python: prepare ## the part for Python
	tests/guests/install python
	$(GUEST_TESTS) $(OF_PYTHON)

.PHONY: test-javascript
test-javascript: prepare ## the part for JavaScript and TypeScript, and a check of the committed engine
	tests/guests/install js
	guests/quickjs/build --check
	$(GUEST_TESTS) $(OF_JAVASCRIPT)

.PHONY: test-other-guests
test-other-guests: prepare ## the rest: Zig, C++, and tests with several languages
	tests/guests/install
	. tests/guests/go-env.sh && $(GUEST_TESTS) $(addprefix --skip ,$(OF_RUST) $(OF_GO) $(OF_PYTHON) $(OF_JAVASCRIPT))

.PHONY: test-programs
test-programs: prepare ## test the protocol of WASI programs, and a committed module of Kotlin on three nodes
	guests/runner/build --check
	$(TESTED_BUILD)
	$(WITH_TESTED) tests/programs/run $(TESTED) test_protocol test_cluster

.PHONY: test-compilers
test-compilers: prepare ## build the templates of WASI programs, and run the conformance test in ten languages
	$(TESTED_BUILD)
	$(WITH_TESTED) tests/programs/run $(TESTED) test_compilers

.PHONY: test-packages
test-packages: prepare ## compare 40 popular packages each of JavaScript, Python and Go with their native results
	$(TESTED_BUILD)
	$(WITH_TESTED) tests/programs/run $(TESTED) test_packages

.PHONY: test-projects
test-projects: $(PROJECT_SUITES) ## build and run the projects and generated clients of releases

test-projects-%: prepare
	tests/guests/install $*
	bash -ec '. deploy/tools.sh; need zstd'
	$(TESTED_BUILD)
	$(WITH_TESTED) tests/released/projects check $(TESTED) $*

.PHONY: test-languages
test-languages: prepare ## the part of test-projects that deploys the last release's typed machines, and calls them with clients
	tests/guests/install rust go python ts
	bash -ec '. deploy/tools.sh; need zstd'
	$(TESTED_BUILD)
	$(WITH_TESTED) tests/released/projects check $(TESTED) --release $(LAST_RELEASE) \
		$(foreach language,rust go python ts,$(language)/deploy $(language)/client) ts/application

.PHONY: test-bindings
test-bindings: ## check that the C and Go bindings in guests/templates are current
	tests/guests/install go
	$(BINDINGS) -- --check

.PHONY: test-typed
test-typed: prepare ## test the libraries and clients of typed machines in four languages, and the tutorial (ARGS=go selects)
	tests/guests/install rust go js python
	mkdir -p "$$CARGO_TARGET_DIR"
	$(TESTED_BUILD) --message-format json-render-diagnostics >"$$CARGO_TARGET_DIR/artifacts.json"
	STATEHOUSE_ARTIFACTS="$$CARGO_TARGET_DIR/artifacts.json" $(WITH_TESTED) tests/typed/run $(ARGS)

.PHONY: test-sqlite
test-sqlite: prepare ## build guests/sqlite, compare it with a native SQLite, and test it on three nodes (ARGS='-k files' selects)
	@.ci/prepare lint
	tests/guests/install rust c go js
	$(TESTED_BUILD)
	$(WITH_TESTED) tests/sqlite/run $(ARGS)

.PHONY: test-peers
test-peers: ## lint the comparison with Valkey and PostgreSQL, which is a package of its own
	@.ci/prepare lint
	cargo clippy --locked --manifest-path benches/versus_peers/Cargo.toml -- -D warnings

.PHONY: test-crate
test-crate: prepare ## package the crates, build the packages in an empty folder, and run the demo with that build
	.ci/crate

.PHONY: test-install
test-install: prepare ## install the last commit with `cargo install --git`, and run the demo with that program
	.ci/crate git

.PHONY: test-applications
test-applications: prepare ## deploy the auction to three nodes with TLS and users: again, interrupted, and with a fault
	tests/guests/install js
	$(TESTED_BUILD)
	PATH="$${STATEHOUSE_TOOLS:-$(TOOLS)}/guests/py/bin:$$PATH" $(WITH_TESTED) python3 -B tests/typed/deployment.py

.PHONY: test-upgrade
test-upgrade: test-upgrade-last test-upgrade-old ## run both of the next two

.PHONY: test-upgrade-last
test-upgrade-last: build-last-release ## upgrade a running cluster of the last release node by node, and go back, under load
	$(TESTED_BUILD)
	python3 -B tests/released/upgrade "$(TOOLS)/released/$(LAST_RELEASE)" $(TESTED)

.PHONY: test-upgrade-old
test-upgrade-old: prepare ## check that 0.5.0 is refused in a rolling upgrade, and upgrade its stopped clusters
	tests/released/build $(OLD_RELEASE) "$(TOOLS)/released"
	$(TESTED_BUILD)
	python3 -B tests/released/too-old "$(TOOLS)/released/$(OLD_RELEASE)" $(TESTED)
	python3 -B tests/released/unrestorable "$(TOOLS)/released/$(OLD_RELEASE)" $(TESTED)
	STATEHOUSE="$(TOOLS)/released/$(OLD_RELEASE)" python3 -B tests/typed/separation_upgrade.py $(TESTED)

.PHONY: build-last-release
build-last-release: prepare
	tests/released/build $(LAST_RELEASE) "$(TOOLS)/released"

.PHONY: test-way-back
test-way-back: build-last-release ## take the whole system from the last release to this one and back, with a healing and a backup
	FORMER_PROGRAM="$(TOOLS)/released/$(LAST_RELEASE)" $(CARGO_TEST) --test lockstep -- --ignored way_back

.PHONY: test-s3
test-s3: prepare ## back up to a real S3 server (MinIO), and restore from it
	bash -ec '. deploy/tools.sh; need_conda minio minio-server; $(CARGO_TEST) --test cli -- --ignored to_s3'

.PHONY: test-standby
test-standby: prepare ## measure the lag of a standby under load, and promote one that cannot open a machine
	$(CARGO_TEST) --test cli -- --ignored --nocapture --test-threads 1 operations::standby

.PHONY: test-erasure
test-erasure: prepare ## wait until the arguments of an erased user have left the log (21 minutes, mostly idle)
	$(CARGO_TEST) --test cli -- --ignored users::bans::the_arguments

.PHONY: test-succession
test-succession: prepare ## hand one history on by promotions, recoveries and restores (SUCCESSION_SEED, SUCCESSION_ROUNDS=3)
	SUCCESSION_SEED=$(or $(SUCCESSION_SEED),$(NEW_SEED)) SUCCESSION_ROUNDS=$(or $(SUCCESSION_ROUNDS),3) \
		$(CARGO_TEST) --test cli -- --ignored --nocapture operations::fences::drill

.PHONY: test-disks
test-disks: prepare ## fill small and large disks, and free them by deleting (as root)
	$(CARGO_TEST) --test cli -- --ignored full_disk operations::locations
	SYSTEM_STEPS='full disk' $(CARGO_TEST) --test lockstep system::

.PHONY: test-console
test-console: prepare ## drive the console in headless Chromium
	$(TESTED_BUILD)
	$(WITH_TESTED) tests/console/run $(TESTED)

.PHONY: test-java
test-java: prepare ## run a Java machine through TeaVM, and a Java client generated from OpenAPI
	$(TESTED_BUILD)
	$(WITH_TESTED) tests/java/run $(TESTED)

.PHONY: test-public
test-public: prepare ## drive the public port with Chromium, through nginx, and with webhook providers' libraries
	$(TESTED_BUILD)
	$(WITH_TESTED) tests/public/run $(TESTED)

.PHONY: test-simulation
test-simulation: prepare ## let `statehouse simulate` find planted faults; ARGS selects from: kinds faults seeds speed
	tests/guests/install rust ts
	$(TESTED_BUILD)
	for part in $(or $(ARGS),kinds faults seeds); do PATH="$${STATEHOUSE_TOOLS:-$(TOOLS)}/guests/py/bin:$$PATH" \
		$(WITH_TESTED) python3 -B tests/typed/simulate.py $$part || exit; done

.PHONY: test-web
test-web: prepare ## follow docs/tutorial-web.md in two shells and headless Chromium, with Keycloak; ARGS=login selects a part
	$(TESTED_BUILD)
	$(WITH_TESTED) tests/web/run $(TESTED) $(ARGS)

.PHONY: test-guides
test-guides: prepare ## follow the README and the guides' examples, and fill the contract's machines with 100 MiB (ARGS=routes selects)
	tests/guests/install rust c ts
	$(TESTED_BUILD)
	$(GUIDES) $(or $(ARGS),readme kv large inbound routes sites messages live simulation end-user-limits failures)

.PHONY: test-capacity
test-capacity: prepare ## keep a machine busy until doctor warns of it
	$(CARGO_TEST) --test cli -- --ignored operations::capacity

.PHONY: test-plateau
test-plateau: prepare ## send steady commands for PLATEAU_MINUTES=60, and check that the memory stops growing
	$(CARGO_TEST) --test cli -- --ignored --nocapture operations::memory::plateau

.PHONY: test-auction
test-auction: prepare ## drive examples/auction and the React hooks in headless Chromium
	$(TESTED_BUILD)
	$(WITH_TESTED) tests/auction/run $(TESTED)

.PHONY: test-closed
test-closed: build-last-release ## follow the manual's first cluster on a network with a stranger, and close one of the last release (as root)
	bash -ec '. deploy/tools.sh; need iproute2'
	$(TESTED_BUILD)
	tests/closed/run $(TESTED) "$(TOOLS)/released/$(LAST_RELEASE)"

.PHONY: test-deploy
test-deploy: ## check the alerts, the dashboard, the systemd unit and the Helm chart, without a build
	tests/deploy/check

# With another level than in Cargo.toml, cargo keeps this RocksDB apart from the prebuilt one.
SELF_CONTAINED_BUILD := ROCKSDB_COMPILE=1 CARGO_INCREMENTAL=0 $(CARGO_TEST) --test storage_power_loss --no-run \
	--config profile.dev.package.librocksdb-sys.opt-level=0

.PHONY: test-package
test-package: prepare ## package a quick build or BINARY=path, install it in a fresh system, and run the chart's pods (as root)
	$(if $(BINARY),,$(SELF_CONTAINED_BUILD))
	deploy/package "$(or $(BINARY),$(CARGO_TARGET_DIR)/debug/statehouse)" "$$CARGO_TARGET_DIR/packages"
	tests/deploy/packages "$$CARGO_TARGET_DIR/packages"

.PHONY: test-libraries
test-libraries: prepare ## build and test projects that depend on the libraries' packages (ARGS=python selects)
	tests/guests/install rust js python
	$(TESTED_BUILD)
	rm -rf "$$CARGO_TARGET_DIR/libraries"
	deploy/libraries "$$CARGO_TARGET_DIR/libraries"
	tests/deploy/libraries $(TESTED) "$$CARGO_TARGET_DIR/libraries" $(ARGS)

.PHONY: libraries
libraries: ## package the libraries as a wheel, an npm archive and crates in dist/libraries, without a build
	deploy/libraries dist/libraries

.PHONY: package
package: libraries ## also build a .deb, a .tar.gz and an OCI image in dist/ (ARCH=arm64 for Arm; BINARY=path skips the build)
	$(if $(BINARY),,ROCKSDB_COMPILE=1 $(MAKE) $(if $(CROSS),build,build-optimized))
	deploy/package "$(or $(BINARY),$(PACKAGED))" dist$(addprefix /,$(CROSS))

.PHONY: build
build: prepare ## build the release binary
	$(if $(CROSS),deploy/cross-build,cargo build --release --locked)

.PHONY: build-optimized
build-optimized: prepare ## build the binary for packages, with link-time and profile-guided optimization (over an hour)
	deploy/optimized-build

.PHONY: bench
bench: prepare ## run the benchmarks (criterion's reports are in target/criterion)
	cargo bench --profile release --locked

.PHONY: lint
lint: lint-format lint-shell lint-rust ## check the formatting, the lints, and the dependencies (licences, sources, duplicates)

.PHONY: lint-format
lint-format:
	@.ci/prepare lint
	cargo fmt --check --all

.PHONY: lint-shell
lint-shell:
	.ci/lint-shell

.PHONY: lint-rust
lint-rust:
	@.ci/prepare lint
	cargo clippy --locked --workspace --all-targets -- -D warnings
	cargo clippy --locked --workspace --test etcd -- -D warnings
	cargo clippy --locked --lib --no-default-features -- -D warnings
	$(TOOLS)/bin/cargo-deny --locked --workspace check --hide-inclusion-graph bans licenses sources

.PHONY: check-libraries
check-libraries: ## test the four libraries without a node, and lint all Python, JavaScript, Go and the guests' Rust
	tests/typed/python/run check
	tests/typed/go/run check
	tests/typed/typescript/run check
	tests/typed/rust/run check

.PHONY: check-macos
check-macos: prepare ## check that the Rust code compiles for macOS on Apple silicon
	.ci/check-macos

.PHONY: audit
audit: ## look for known vulnerabilities of the dependencies (downloads their database from GitHub)
	@.ci/prepare lint
	$(TOOLS)/bin/cargo-deny --locked --workspace check advisories

.PHONY: doc
doc: prepare ## build the library's documentation, and fail on broken links
	RUSTDOCFLAGS='-D warnings' cargo doc --locked --workspace --no-deps --lib

.PHONY: manual
manual: ## render the manual with a search, the libraries' references and llms.txt in dist/manual (ARGS='go python' selects references)
	deploy/manual/build dist/manual $(or $(ARGS),typescript python go rust)

# With --all, cargo also formats the workspace in guests, on which the tests depend.
.PHONY: fmt
fmt: ## format the code, and wrap long comments and messages
	cargo fmt --all
	cargo fmt --manifest-path benches/versus_peers/Cargo.toml
	.ci/wrap $$(git ls-files '*.rs')

# Finds the gofmt of the pinned Go.
GO_PATH := PATH="$$($${STATEHOUSE_TOOLS:-$(TOOLS)}/guests/py/bin/go env GOROOT)/bin:$$PATH"
# Runs the generator of the templates' bindings.
BINDINGS := $(GO_PATH) CARGO_TARGET_DIR="$$CARGO_TARGET_DIR/bindings" \
	cargo run --locked --manifest-path guests/tools/bindings/Cargo.toml

.PHONY: bindings
bindings: ## regenerate the C and Go bindings in guests/templates from wit/machine.wit
	tests/guests/install go
	$(BINDINGS)

# The engine for JavaScript uses the bindings, and the program that writes the reference contains the components.
.PHONY: generated
generated: prepare bindings ## renew the bindings, the committed components, engine and runner, and docs/reference.md
	tests/guests/install rust c
	CARGO_TARGET_DIR="$$CARGO_TARGET_DIR/guests" guests/build.sh
	CARGO_TARGET_DIR="$$CARGO_TARGET_DIR/guests" guests/build.sh sqlite
	guests/quickjs/build
	guests/runner/build
	UPDATE=1 $(CARGO_TEST) --package statehouse-internal-toolchain the_committed_modules
	UPDATE=1 $(CARGO_TEST) --test cli reference::

.PHONY: clean
clean: ## remove the build directory
	cargo clean

.PHONY: prepare
prepare:
	@.ci/prepare
