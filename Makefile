# Each target installs what it needs. `make` without a target lists all, under the `##@` headings.

# The Postgres major, 15 to 19; by default the installed one. With PG_CONFIG, that of this Postgres.
PG ?=
ifneq ($(PG_CONFIG),)
export PG_CONFIG
PG := $(shell $(PG_CONFIG) --version | sed 's/^PostgreSQL \([0-9]*\).*/\1/')
endif
ifneq ($(PG),)
export PG
endif
export STREAM SEQUENCE ORDER SEED MINUTES DURATION CONSUMERS ARGS MAJORS TO ADVISORIES CITUS_PG_CONFIG DRIVER TRAITS DESTDIR

# Gives a command the private Postgres of `make setup`.
SHELL := bash
with_postgres := . scripts/lib/common.sh && load_setup &&

.DEFAULT_GOAL := help
.PHONY: help setup private-install install installcheck uninstall all demo console quick check test test-pgrx test-more test-all test-python test-node test-spring test-console
.PHONY: fuzz chaos bench examples conformance inbox.sql docs clean
.PHONY: check-monitoring check-pg-cron check-citus check-upgrade-major valgrind
.PHONY: release check-fresh check-release package check-package dist check-dist check-publish sbom deny

setup:
	@scripts/setup/postgres.sh

##@ Daily work

demo: setup ## see it work (ORDER=arrival, or STREAM=file.csv SEQUENCE=file.json)
	@scripts/install-extension.sh dev
	@$(with_postgres) "$$target/debug/sequential-inbox-demo"

console: setup ## see what is stuck: the operators' web page, with an example
	@scripts/console.sh

quick: setup inbox.sql ## test the rules in inbox.sql, without the extension; takes a few minutes
	@scripts/test.sh quick

check: setup ## run all tests of the inbox and the Rust client that need no other tool
	@scripts/test.sh inbox

test: setup ## test the extension and the Rust client; run it before a pull request
	@scripts/test.sh first

test-pgrx: setup ## run cargo pgrx test, after installing cargo-pgrx
	@scripts/test.sh pgrx

test-more: setup ## run the other tests of CI: Python, Node, Spring, brokers, the console and slow tests
	@scripts/test.sh second

# An unchanged file keeps its date, or cargo would compile the crates that include it again.
inbox.sql: ## make client/inbox.sql from sql/
	@script=$$(scripts/assemble.sh sql/standalone/installer.sql) && \
		{ cmp -s - client/inbox.sql <<<"$$script" || printf '%s\n' "$$script" >client/inbox.sql; }

docs: ## build the documentation as a book
	@scripts/docs.sh

install: setup ## build the extension and install it into the system's Postgres (or below DESTDIR)
	@scripts/install-extension.sh release "$${DESTDIR:-/}"

clean: ## remove everything that was built
	@. scripts/lib/common.sh && rm -rf "$$open_dir" && cargo clean

##@ More tests and benchmarks

test-python: ## test the Python package
test-node: ## test the Node package
test-spring: ## test the Spring starter
test-console: ## test the console in a browser
test-python test-node test-spring test-console: setup
	@scripts/test.sh $(@:test-%=%)

test-all: ## run test, test-pgrx and test-more, in both editions, with each Postgres (MAJORS="15 17")
	@scripts/test-all.sh

examples: private-install ## run every example through the conformance suite
	@scripts/examples.sh

conformance_test = cargo test "$${core_crates[@]}" --test conformance -- rust_or_yours
conformance: $(if $(EDITION),,private-install) ## run your own client through that suite (DRIVER=command TRAITS="…" EDITION=inbox.sql)
ifeq ($(EDITION),)
	@$(with_postgres) $(conformance_test)
else ifeq ($(EDITION),inbox.sql)
	@. scripts/lib/common.sh && $(conformance_test) --skip with_the_extension
else
	$(error EDITION can only be inbox.sql; without it, both editions are tested)
endif

fuzzer = cargo run --quiet --package inbox-fuzz -- --seconds $$(($(or $(MINUTES),1) * 60)) $(SEED:%=--seed=%)
fuzz: setup ## random concurrent histories (MINUTES=n SEED=n)
	@scripts/install-extension.sh dev
	@$(with_postgres) heading "fuzzing the extension" && $(fuzzer) --install extension
	@$(with_postgres) heading "fuzzing inbox.sql" && $(fuzzer) --install client/inbox.sql
	@$(with_postgres) heading "comparing both" && $(fuzzer) --install extension --compare client/inbox.sql

chaos_test = cargo run --quiet --package inbox-chaos -- $(SEED:%=--seed=%) $(CONSUMERS:%=--consumers=%)
chaos: private-install ## kill consumers, sessions, servers and brokers (DURATION=seconds SEED=n)
	@$(with_postgres) . scripts/lib/packages.sh && need pgbouncer rabbitmq
	@$(with_postgres) $(chaos_test) $(DURATION:%=--duration=%)
	@$(with_postgres) $(chaos_test) --stream=100000
	@$(with_postgres) cargo test "$${other_crates[@]}" --test kafka -- three_brokers::
	@RECOVERY_ROUNDS=3 scripts/examples.sh needs_cpu::

valgrind: private-install ## run the SQL tests under valgrind
	@scripts/check/valgrind.sh

bench: private-install ## compare the speed with hand-written SQL (ARGS="--only single")
	@$(with_postgres) cargo build --quiet --release --package sequential-inbox-bench
	@$(with_postgres) cargo run --quiet --release --package sequential-inbox-bench -- $${ARGS:-}

##@ Tests with other software

check-monitoring: private-install ## test alerts, dashboard and exporter
	@scripts/check/monitoring.sh

check-pg-cron: private-install ## run the housekeeping job of docs/production.md
	@scripts/check/pg-cron.sh

check-citus: ## test with Citus (CITUS_PG_CONFIG=path of its pg_config)
	@scripts/check/citus.sh

check-upgrade-major: ## pg_upgrade with data, from PG to TO
	@scripts/check/upgrade-major.sh

##@ Releases (see CONTRIBUTING.md)

release: setup ## make all files of a release, in target/package/VERSION
	@scripts/release/release.sh

check-release: private-install ## install each file of the release outside the checkout, and use it
	@scripts/release/check-release.sh

check-fresh: ## run make demo and make test on a new, minimal Debian 12 and 13
	@scripts/release/check-fresh.sh

package: setup ## make the Debian packages of the extension and the console
	@scripts/release/package.sh

check-package: package ## install the extension's package into a fresh Debian, use it and remove it
	@scripts/release/check-package.sh

dist: ## make the source archive for PGXN
	@scripts/release/dist.sh

check-dist: setup dist ## build and install that archive with PGXN's client
	@scripts/release/check-dist.sh

check-publish: setup ## check whether the client can be published
	@scripts/release/check-publish.sh

sbom: ## write the software bill of materials
	@scripts/release/sbom.sh

deny: ## check licences, sources and known advisories of the dependencies
	@scripts/release/deny.sh

##@ Other targets

all: setup ## build the extension without installing it
	@scripts/install-extension.sh release target/built

private-install: setup ## build the extension and install it into this checkout's own Postgres
	@scripts/install-extension.sh release

installcheck: private-install ## run the SQL tests; pgxn check calls it
	@scripts/regress.sh regress

uninstall: setup ## remove what make install has installed
	@scripts/uninstall-extension.sh

help: ## list the targets
	@awk -F ':.*## ' '/^##@ / { print gap substr($$0, 5); gap = "\n" } \
		/^[a-z.-]+:.*## / { printf "  %-20s %s\n", $$1, $$2 }' Makefile
