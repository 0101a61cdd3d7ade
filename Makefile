# Needs make, git and Python 3.11 or newer. `make` lists what can be done. noxfile.py has the test matrix and further tools.

# With /bin/sh, make starts simple commands itself, and the make of macOS then ignores the PATH that is set below.
SHELL := /usr/bin/env sh
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
# Several targets install into the same environment.
.NOTPARALLEL:

# The first interpreter that is new enough and can make environments; PYTHON=... chooses another.
new_enough := -c 'import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 11))'
candidates := python3 python3.14 python3.13 python3.12 python3.11
ifeq ($(origin PYTHON),undefined)
PYTHON := $(shell for python in $(candidates); do $$python $(new_enough) 2>/dev/null && echo $$python && break; done)
endif

venv := .venv
created := $(venv)/.created
locked := $(venv)/.locked
installed := $(venv)/.installed
for_demo := $(venv)/.demo
for_shop := $(venv)/.shop
for_webhooks := $(venv)/.webhooks
pip_install := $(venv)/bin/python -m pip --disable-pip-version-check install --quiet
install_project := $(pip_install) --no-deps --no-build-isolation -e .
# The commands of the environment come first, for the recipes and for what they start.
export PATH := $(CURDIR)/$(venv)/bin:$(PATH)

# Tests start hundreds of processes. Without bytecode, each would compile the project again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help venv lint test-inbox test test-all test-failed compat chaos bench docs docs-serve demo demo-lost-commit demo-shop demo-webhooks clean

help: ## List these targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "%-18s %s\n", $$1, $$2}' $(MAKEFILE_LIST)
	@echo "For a part of test-all, or another tool: make venv && $(venv)/bin/nox --list"

venv: $(installed) ## Create .venv from requirements.lock

# Only the programs may print on stdout, because `make demo` must end with their lines.
$(created): requirements.lock
	@if [ -z "$(PYTHON)" ] || ! $(PYTHON) $(new_enough) 2>/dev/null; then \
	  echo "This needs Python 3.11 or newer with venv (apt-get install python3-venv, brew install python). Not usable:" \
	    "$(or $(PYTHON),$(candidates)). Set PYTHON=/path/to/python." >&2; \
	  exit 1; \
	fi
	@echo "creating $(venv) with $(PYTHON)" >&2
	@$(PYTHON) -m venv --clear $(venv) >&2
	@touch $@

$(locked): $(created)
	@echo "installing the packages for development; this takes a minute or two, only once" >&2
	@$(pip_install) --require-hashes -r requirements.lock >&2
	@touch $@

# The project itself. A change of pyproject.toml only repeats this step, which takes seconds.
$(installed): $(locked) pyproject.toml
	@$(install_project) >&2
	@touch $@ $(for_demo) $(for_shop) $(for_webhooks)

# A demo installs only its part of the lock file, and compiles only what it imports. hatchling and editables install the project.
$(for_shop): more_packages := fastapi
$(for_webhooks): more_packages := celery django stripe
$(for_demo) $(for_shop) $(for_webhooks): $(created) pyproject.toml
	@echo "installing the packages for the demo, only once" >&2
	@$(venv)/bin/python -m tests.support.locked 'result-inbox[sandbox]' hatchling editables $(more_packages) > $@.txt
	@$(pip_install) --no-compile --require-hashes -r $@.txt >&2
	@$(install_project) >&2
	@touch $@ $(for_demo)

lint: $(installed) ## Check style, types, imports, and the place of SQL
	@ruff check .
	@ruff format --check .
	@mypy
	@python -m tests.support.misplaced_sql
	@lint-imports

# With `exec`, a SIGTERM that make passes on reaches pytest.
test-inbox: $(installed) ## Test only the inbox and handlers, with a lost COMMIT and SIGKILL
	@exec pytest --numprocesses=4 --size=inbox

test: $(installed) ## Run the quick tests on a real MySQL
	@exec pytest --numprocesses=4 --size=quick

# With CI=true, a test whose program is missing fails, and is not skipped.
test-all test-failed: export CI = true
report := .cache/test-all.json

test-all: $(installed) ## Run the linters, every test, and the whole matrix
	@missing=$$(.ci/missing all) && [ -z "$$missing" ] || { \
	  echo "This needs Debian's packages" $$missing "or their programs. \`.ci/run all\` installs them." >&2; exit 1; }
	@mkdir -p .cache && rm -f $(report)
	@nox --parallel 2 --report $(report)

test-failed: $(installed) ## Repeat only what has failed in test-all
	@nox --session failed --report $(report)

compat: $(installed) ## Check the newest release's programs, and the data of all
	@nox --session compat

SEED ?= 1
SECONDS ?= 60
ONLY ?=
BESIDE ?=
HISTORIES ?= 200
# ONLY names faults of one kind of run. BESIDE names the newest release, for some nodes and receivers.
HANDLER ?= $(if $(ONLY),orm,orm queued app embedded flows separate-flows imports)

chaos: $(installed) ## Let everything fail at random; SEED=7 SECONDS=300 HISTORIES=500
	@for handler in $(HANDLER); do \
	  python -m tests.support.chaos --seed $(SEED) --seconds $(SECONDS) --only "$(ONLY)" --handler $$handler \
	    $(if $(BESIDE),--beside $(BESIDE)) || exit; \
	done
	@$(if $(ONLY),,python -m tests.support.operator --first $(SEED)000 --count $(HISTORIES) --beside 979b26d9)

bench: $(installed) ## Measure Orbit against others; BENCH=steady runs one
	@nox --session bench -- $(BENCH)

docs: $(installed) ## Build the manual as a site in build/site
	@nox --session docs

docs-serve: $(installed) ## Serve that site at http://127.0.0.1:8000
	@nox --session docs -- serve

demo: $(for_demo) ## Run the receiver with a temporary MySQL and Orbit
	@orbit-sandbox run -- sh -c 'receiver init --log-level warning && receiver demo'

demo-lost-commit: $(for_demo) ## The same, but drop MySQL's answer to the first COMMIT
	@orbit-sandbox run -- sh -c 'receiver init --log-level warning && python -m toxiproxy run --dsn-env ORBIT_RECEIVER_DSN \
	  --fault drop-commit-ok --nth 1 -- receiver demo'

demo-shop: $(for_shop) ## Run the example shop: orders, results and webhooks
	@orbit-sandbox run -- sh examples/shop/demo.sh

demo-webhooks: $(for_webhooks) ## Run the Django example: a webhook from arrival to repair
	@orbit-sandbox run -- sh examples/webhooks/demo.sh

clean: ## Remove everything that these targets created
	@rm -rf $(venv) .cache build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	@find . -name __pycache__ -type d -prune -exec rm -rf {} +
