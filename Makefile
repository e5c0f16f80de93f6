# Everything runs from a virtual environment of its own (.venv); nothing else is needed than Python 3.15+ and make.
PYTHON ?= python3
VENV ?= .venv
BIN := $(VENV)/bin

.PHONY: help demo example test test-long test-nightly coverage test-properties repeat suites fuzz chaos bench simulate replay shrink fresh keep mutants model check check-scripts format proto proto-check kafka-layouts blocking docs reference record-release lock test-sanitized test-pythons test-newest test-lowest clean
.DEFAULT_GOAL := help

help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*##/ { printf "%-16s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# uv installs what requirements.lock says, many times as fast as pip. Where there is none, or an old one, pip fetches it.
UV := PATH="$(abspath $(BIN)):$$PATH" uv
VERSIONS := --constraints requirements.lock --build-constraints requirements.lock
# For whoever activates the environment.
PIP := 'pip>=25'
FAILED = { echo "The installation failed; the reason is above. If it is the network, repeat the command when there is one." >&2; exit 1; }

define ENVIRONMENT
@test -e $(BIN)/activate || $(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 15))' || { echo "Penstock needs Python 3.15 or newer; $(PYTHON) is older. Try: make PYTHON=python3.15 $(MAKECMDGOALS)" >&2; exit 1; }
@test -e $(BIN)/activate || $(PYTHON) -m venv --without-pip $(VENV)
@$(UV) pip install --help 2>/dev/null | grep -q -e --build-constraints || { \
	echo "fetching uv, which installs the rest"; \
	has_pip() { "$$1" -c 'import pip' 2>/dev/null; }; \
	has_pip $(BIN)/python || has_pip $(PYTHON) || $(BIN)/python -m ensurepip >/dev/null || exit; \
	pip="$(BIN)/python -m pip"; has_pip $(BIN)/python || pip="$(PYTHON) -m pip --python $(BIN)/python"; \
	$$pip install --quiet --disable-pip-version-check --retries 2 --ignore-installed --constraint requirements.lock uv || $(FAILED); }
endef

# One stamp an extra, which stands for the extras within it too. Installing again happens only when one of these has changed.
COMPILED := proto/penstock/protocol client proto/penstock/protocol/http2
INSTALLED := pyproject.toml requirements.lock setup.py $(wildcard $(COMPILED:=/*.[ch]))
# C is optional. But a module that is older than its source must compile, or it would go on running the old code.
OUTDATED = $(shell for module in $(wildcard $(COMPILED:=/*.so)); do find $${module%%.*}.c $(wildcard $(COMPILED:=/*.h)) -newer $$module 2>/dev/null; done)
MUST_COMPILE = $(if $(filter-out 0,$(PENSTOCK_PURE)),,$(if $(OUTDATED),PENSTOCK_REQUIRE_COMPILED=1))
WITHIN_test := node
WITHIN_bench := node
WITHIN_docs := node
WITHIN_dev := test bench docs node
$(VENV)/.installed-%: $(INSTALLED)
	$(ENVIRONMENT)
	@echo "installing penstock[$*] into $(VENV)"
	@again=$$(test ! -e $(VENV)/.unfinished || echo --reinstall); touch $(VENV)/.unfinished; \
	{ $(MUST_COMPILE) $(UV) pip install --python $(BIN)/python $$again $(VERSIONS) $(PIP) --editable '.[$*]' 2>&1 && rm $(VENV)/.unfinished; } | grep -v '^ [-+~] '; \
	test ! -e $(VENV)/.unfinished || $(FAILED)
	@touch $(patsubst %,$(VENV)/.installed-%,$* $(WITHIN_$*))

lock: ## renew requirements.lock: the newest versions that pyproject.toml allows
	$(ENVIRONMENT)
	@printf '%s\n' $(PIP) uv | $(UV) pip compile --quiet --upgrade --universal --python-version 3.15 --all-extras \
		--annotation-style line --custom-compile-command 'make lock' --output-file requirements.lock pyproject.toml - || $(FAILED)

# The proxies of the chaos suite's links. Nothing fails without them: what needs them is skipped and says how to get them.
TOXIPROXY_VERSION := 2.12.0
TOXIPROXY_SOURCE := github.com/Shopify/toxiproxy/v2/cmd/server@v$(TOXIPROXY_VERSION)
TOXIPROXY := $(VENV)/.toxiproxy-$(TOXIPROXY_VERSION)

$(TOXIPROXY): | $(VENV)/.installed-test
	@if command -v toxiproxy-server >/dev/null; then exit; fi; \
	if ! command -v go >/dev/null; then \
		echo "no toxiproxy-server on PATH and no Go to build it: tests that need it are skipped. Install Go, or put the binary of https://github.com/Shopify/toxiproxy/releases/tag/v$(TOXIPROXY_VERSION) on PATH as toxiproxy-server" >&2; exit; \
	fi; \
	echo "building toxiproxy-server $(TOXIPROXY_VERSION) into $(VENV)"; \
	folder=$$(mktemp -d) || exit; \
	if GOBIN=$$folder go install $(TOXIPROXY_SOURCE) && mv "$$folder/server" $(BIN)/toxiproxy-server; then touch $@; \
	else echo "toxiproxy-server could not be built (no network?): tests that need it are skipped. Try again: make $@; or put the binary of https://github.com/Shopify/toxiproxy/releases/tag/v$(TOXIPROXY_VERSION) on PATH as toxiproxy-server" >&2; fi; \
	rm -rf "$$folder"

# A newcomer's first start: uv compiles nothing, so the first of many processes keeps what it compiled for the others.
KEEP_BYTECODE := env -u PYTHONDONTWRITEBYTECODE

demo: $(VENV)/.installed-node ## start a three-node cluster, publish, consume, kill a leader, count what is left
	@$(KEEP_BYTECODE) $(BIN)/python -m deploy.demo

example: $(VENV)/.installed-node ## kill a stream processor at random while it counts, then check its totals: KILLS=N SEED=N
	@$(KEEP_BYTECODE) $(BIN)/python -m examples.totals $(call option,kills,$(KILLS)) $(call option,seed,$(SEED))

# The tests start hundreds of processes. Their bytecode is kept in the virtual environment, even where the environment
# says PYTHONDONTWRITEBYTECODE: compiling everything in each process takes longer than most tests.
# A file's tests stay in one process, so that an expensive fixture (a cluster) exists once.
# One process more than two cores: much of a test is waiting for disks, connections and timeouts.
# The long tests wait more, and have a fourth.
TEST_JOBS_DEFAULT := 3
test-long test-nightly: TEST_JOBS_DEFAULT := 4
TEST_PYTHON = $(KEEP_BYTECODE) PYTHONPYCACHEPREFIX=$(abspath $(VENV))/bytecode $(BIN)/python
PYTEST = $(TEST_PYTHON) -m pytest --numprocesses $(or $(TEST_JOBS),$(TEST_JOBS_DEFAULT)) --dist loadfile --no-loadscope-reorder

test: $(VENV)/.installed-test $(TOXIPROXY) ## a few minutes: a first proof of each part, with real nodes: TEST_JOBS=N processes (3), PYTEST_ARGS='tests/storage -x'
	@$(PYTEST) -m 'not long and not nightly' $(PYTEST_ARGS)

test-long: $(VENV)/.installed-test $(TOXIPROXY) ## the other tests of CI: simulations, faults, other clients: TEST_JOBS=N (4), PYTEST_ARGS
	@$(PYTEST) -m 'long and not nightly' $(PYTEST_ARGS)

test-nightly: $(VENV)/.installed-test $(TOXIPROXY) ## the tests that CI leaves out: searches for deliberate bugs, slow variants: TEST_JOBS=N (4), PYTEST_ARGS
	@$(PYTEST) -m nightly $(PYTEST_ARGS)

test-properties: $(VENV)/.installed-test ## all property tests, with examples that no run has had
	@$(PYTEST) -m hypothesis --hypothesis-profile explore $(PYTEST_ARGS)

suites: $(VENV)/.installed-test ## run other projects' Kafka clients, tools and applications: SUITES='franz-go kafka-tools celery kombu airflow conda share-consumers churn programs frameworks debezium flink spark quix-streams mirror-maker kafka-move second-site nearest tiers proxies chart h2spec grpc-interop' AIOKAFKA_CHECKOUT=folder CONFLUENT_KAFKA_CHECKOUT=folder
	@$(BIN)/python -m tests.suites $(SUITES)

# $(call option,flag,value): --flag value, if there is a value.
option = $(if $(2),--$(1) $(2))
RUNNER := $(BIN)/python -m tests.simulation.runner

repeat: $(VENV)/.installed-test $(TOXIPROXY) ## the tests that this branch has added or changed, again and again in changing order, on a busy processor: TESTS='tests/storage -k name' ROUNDS=N (10) MINUTES=N LOAD=N JOBS=N SEED=N BASE=commit
	@exec $(TEST_PYTHON) -m tests.repeat $(call option,rounds,$(ROUNDS)) $(call option,minutes,$(MINUTES)) $(call option,load,$(LOAD)) $(call option,jobs,$(JOBS)) $(call option,seed,$(SEED)) $(call option,base,$(BASE)) $(if $(TESTS),-- $(TESTS))

# $(call quoted,text): the text as one word of the shell.
quoted = '$(subst ','\'',$(1))'

coverage: $(VENV)/.installed-test $(TOXIPROXY) ## the branches that no test reaches; about three hours, can be stopped and continued: PYTEST_ARGS=tests/storage TEST_JOBS=N (3)
	@exec $(TEST_PYTHON) -m tests.coverage.measure $(call option,jobs,$(TEST_JOBS)) $(if $(PYTEST_ARGS),-- $(PYTEST_ARGS))

chaos: $(VENV)/.installed-test $(TOXIPROXY) ## faults against real nodes: SCENARIO=name SEED=N SEEDS=A:B DURATION=s FAULTS=a,b RESULTS=file OUT=folder
	@$(BIN)/penstock-chaos run $(call option,scenario,$(SCENARIO)) $(call option,seed,$(SEED)) $(call option,seeds,$(SEEDS)) $(call option,duration,$(DURATION)) $(call option,faults,$(FAULTS)) $(call option,results,$(RESULTS)) $(call option,out,$(OUT))

bench: $(VENV)/.installed-bench ## Penstock, its ceiling and what peers can be had, below 10 minutes: SYSTEMS=a,b WORKLOADS=a,b REPEATS=N OUT=folder
	@$(BIN)/python -m benchmarks run --quick --minutes 9.5 $(call option,systems,$(SYSTEMS)) $(call option,workloads,$(WORKLOADS)) $(call option,repeats,$(REPEATS)) $(call option,out,$(OUT))

simulate: $(VENV)/.installed-test ## run simulations: SEEDS=A:B WORLD=disasters|cluster|busy|threads|frail|addresses|operating|silence|lasting|damage|consensus|replication|moving|store|members|transactions|queues|ranked|outcomes|keys|mirror|all JOBS=N RESULTS=file
	@$(RUNNER) simulate $(call option,seeds,$(SEEDS)) $(call option,world,$(WORLD)) $(call option,jobs,$(JOBS)) $(call option,results,$(RESULTS))

replay: $(VENV)/.installed-test ## run one simulation again: SEED=N WORLD=name, or PLAN=file; TRACE=file; TWICE=1 compares
	@$(RUNNER) replay $(call option,seed,$(SEED)) $(call option,world,$(WORLD)) $(call option,plan,$(PLAN)) $(call option,trace,$(TRACE)) $(call option,twice,$(TWICE))

shrink: $(VENV)/.installed-test ## look for a smaller plan that fails alike: SEED=N WORLD=name, or PLAN=file; TO=file SECONDS=N
	@$(RUNNER) shrink $(call option,seed,$(SEED)) $(call option,world,$(WORLD)) $(call option,plan,$(PLAN)) $(call option,to,$(TO)) $(call option,seconds,$(SECONDS))

fresh: $(VENV)/.installed-test ## run simulations that nobody has run before: MINUTES=N (10; with 0, only CI's number of each kind) WORLD=name SEEDS=A:B JOBS=N
	@$(RUNNER) fresh $(call option,minutes,$(MINUTES)) $(call option,world,$(WORLD)) $(call option,seeds,$(SEEDS)) $(call option,jobs,$(JOBS))

keep: $(VENV)/.installed-test ## keep a simulation that failed as a test: NAME=what-it-is SHOWS='what was wrong' PLAN=file, or SEED=N WORLD=name
	@$(RUNNER) keep --name '$(NAME)' --shows $(call quoted,$(SHOWS)) $(call option,seed,$(SEED)) $(call option,world,$(WORLD)) $(call option,plan,$(PLAN))

fuzz: $(VENV)/.installed-test ## random input for all that the network reaches: PYTEST_ARGS='-k http'
	@$(PYTEST) --hypothesis-profile fuzz tests/fuzz $(PYTEST_ARGS)

mutants: $(VENV)/.installed-test ## prove that the simulation finds deliberate bugs: MUTANT=name WORLD=table TURN=N JOBS=N MARKDOWN=file
	@$(RUNNER) mutants $(if $(MUTANT),--mutant $(call quoted,$(MUTANT))) $(call option,world,$(WORLD)) $(call option,jobs,$(JOBS)) $(call option,markdown,$(MARKDOWN)) $(call option,turn,$(TURN))

MODEL := build/model
model: ## check the model of the replication rules, about two minutes (needs Rust): MODEL_ARGS='walk profile=full seconds=600'
	@command -v cargo >/dev/null || { echo "The model is in Rust, and there is no cargo on PATH. Install Rust: https://rustup.rs"; exit 1; }
	@cargo build --release --locked --offline --quiet --manifest-path tests/model/Cargo.toml --target-dir $(MODEL)
	@$(MODEL)/release/penstock-model $(or $(MODEL_ARGS),check)

check: $(VENV)/.installed-dev proto-check ## lint, types, import rules, generated code
	@$(BIN)/ruff check .
	@$(BIN)/ruff format --check .
	@$(BIN)/python client/blocking/generate.py --check
	@$(BIN)/lint-imports
	@$(BIN)/mypy -p penstock -m _penstock_kombu
	@$(BIN)/mypy -p deploy
	@$(BIN)/mypy -p examples
	@$(BIN)/mypy -p benchmarks
	@$(BIN)/mypy -p docs.site

# Biome is installed beside the Python tools. It fails if it finds no script.
BIOME := $(VENV)/biome/node_modules/.bin/biome

$(BIOME): .ci/biome/package.json .ci/biome/package-lock.json
	@command -v npm >/dev/null || { echo "Biome comes from npm, and there is no npm on PATH. Install Node.js 26" >&2; exit 1; }
	@mkdir -p $(VENV)/biome && cp $^ $(VENV)/biome
	@npm ci --prefix $(VENV)/biome --include dev --include optional --ignore-scripts --no-audit --no-fund --loglevel error || $(FAILED)
	@touch $@

check-scripts: $(BIOME) ## lint the console's scripts with Biome (needs Node.js)
	@$(BIOME) lint --error-on-warnings --max-diagnostics none node/console/static

format: $(VENV)/.installed-dev ## format, and fix what can be fixed
	@$(BIN)/ruff check --fix-only --quiet .
	@$(BIN)/ruff format --quiet .

proto: $(VENV)/.installed-dev ## regenerate the stubs, the fields of topic settings and the messages of Kafka
	@$(BIN)/python proto/generate.py
	@$(BIN)/python proto/generate_settings.py
	@$(BIN)/python -m penstock.node.kafka.schemas.generate

proto-check: $(VENV)/.installed-dev ## is the committed code that of the .proto files and layouts? buf lint
	@$(BIN)/python proto/generate.py --check
	@$(BIN)/python proto/generate_settings.py --check
	@$(BIN)/python -m penstock.node.kafka.schemas.generate --check

kafka-layouts: $(VENV)/.installed-dev ## take the layouts of Kafka's messages from its pinned jar again (needs Maven): APIS='DescribeQuorum' adds some
	@$(BIN)/python -m penstock.node.kafka.schemas.extract $(APIS)

blocking: $(VENV)/.installed-dev ## regenerate the blocking client's methods from those of the asyncio client
	@$(BIN)/python client/blocking/generate.py

reference: $(VENV)/.installed-node ## regenerate the manual's tables of commands and settings from the code
	@$(BIN)/python -m docs.site.reference

# Mermaid draws the diagrams in the reader's browser. The site has its own copy, if npm can fetch one.
MERMAID_VERSION := 13.0.0
MERMAID := $(VENV)/mermaid-$(MERMAID_VERSION).min.js
MERMAID_URL := https://cdn.jsdelivr.net/npm/mermaid@$(MERMAID_VERSION)/dist/mermaid.min.js

$(MERMAID): | $(VENV)/.installed-docs
	@folder=$$(mktemp -d) || exit; \
	(cd "$$folder" && npm pack --silent --fetch-retries 0 mermaid@$(MERMAID_VERSION) && tar xzf mermaid-*.tgz package/dist/mermaid.min.js) >/dev/null 2>&1 \
		&& mv "$$folder/package/dist/mermaid.min.js" $@ \
		|| echo "Mermaid could not be fetched (no npm, or no network): the site's diagrams will load it from $(MERMAID_URL)" >&2; \
	rm -rf "$$folder"

docs: $(VENV)/.installed-docs reference $(MERMAID) ## build the manual into a site with search, in build/docs; fails on a broken link
	@rm -rf build/docs
	@$(BIN)/python -m docs.site.build build/docs "$$(test -e $(MERMAID) && echo $(MERMAID) || echo $(MERMAID_URL))"

record-release: $(VENV)/.installed-test ## record in tests/released what a released commit offers, and its data: CHECKOUT=folder (this one)
	@$(BIN)/python -m tests.released.record '$(or $(CHECKOUT),.)'

test-sanitized: ## the compiled modules' tests and the fuzzing, with ASan and UBSan (Linux, GCC): PYTEST_ARGS='--hypothesis-profile fuzz'
	@.ci/sanitized $(PYTEST_ARGS)

test-pythons: ## `make test` on each Python from 3.15 on that is found
	@$(PYTHON) tests/pythons.py $(PYTEST_ARGS)

# The same tests with other versions than the locked ones, each in an environment of its own.
OTHER_VERSIONS = @rm -f $(1)/.installed-test; $(MAKE) --no-print-directory test VENV=$(1) VERSIONS='--upgrade $(2)'

test-newest: ## `make test` with the newest versions of all dependencies that pyproject.toml allows
	$(call OTHER_VERSIONS,.venv-newest)

test-lowest: ## `make test` with the lowest versions that pyproject.toml allows, and the newest of what these need
	$(call OTHER_VERSIONS,.venv-lowest,--resolution lowest-direct)

clean: ## remove the virtual environments and what was built
	@rm -rf $(VENV) .venv-* build dist *.egg-info $(COMPILED:=/*.so) .mypy_cache .ruff_cache .pytest_cache .hypothesis .simulation
