# Needs make, git and Python 3.11 or newer. `make` lists what can be done.

# With /bin/sh, make starts simple commands itself, and the make of macOS then ignores the PATH that is set below.
SHELL := /usr/bin/env sh
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:

# The first interpreter that is new enough and can make environments; PYTHON=... chooses another.
new_enough := -c 'import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 11))'
candidates := python3 python3.14 python3.13 python3.12 python3.11
ifeq ($(origin PYTHON),undefined)
PYTHON := $(shell for python in $(candidates); do $$python $(new_enough) 2>/dev/null && echo $$python && break; done)
endif

venv := .venv
locked := $(venv)/.locked
installed := $(venv)/.installed
# The commands of the environment come first, for the recipes and for what they start.
export PATH := $(CURDIR)/$(venv)/bin:$(PATH)

# Tests start hundreds of processes. Without bytecode, each would compile the project again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help
help: ## List these targets
	@awk -F ':.*## ' '/^[a-z0-9.-]+:.*## / {printf "%-24s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

.PHONY: venv
venv: $(installed) ## Create .venv from requirements.lock, again whenever the lock changes

# Only the programs may print on stdout, because `make demo` must end with their lines.
$(locked): requirements.lock
	@if [ -z "$(PYTHON)" ] || ! $(PYTHON) $(new_enough) 2>/dev/null; then \
	  echo "This needs Python 3.11 or newer with venv (apt-get install python3-venv, brew install python). Not usable:" \
	    "$(or $(PYTHON),$(candidates)). Set PYTHON=/path/to/python." >&2; \
	  exit 1; \
	fi
	@echo "creating $(venv) with $(PYTHON); this takes a minute or two, only once" >&2
	@$(PYTHON) -m venv --clear $(venv) >&2
	@$(venv)/bin/python -m pip --disable-pip-version-check install --quiet --require-hashes -r requirements.lock >&2
	@touch $@

# The project itself. A change of pyproject.toml only repeats this step, which takes seconds.
$(installed): $(locked) pyproject.toml
	@$(venv)/bin/python -m pip --disable-pip-version-check install --quiet --no-deps --no-build-isolation -e . >&2
	@touch $@

# The tests are bound by CPU, and each process collects all of them and has its own MySQL. Four keep two cores busy
# while some wait. The slow files come first.
parallel := --numprocesses 4 --dist loadfile --no-loadscope-reorder

.PHONY: lint
lint: $(installed) ## Check style, types, imports between packages, and the place of SQL
	@ruff check .
	@ruff format --check .
	@mypy
	@python -m tests.support.misplaced_sql
	@lint-imports

.PHONY: test
test: $(installed) ## Run the tests on a real MySQL, four files at a time
	@pytest $(parallel) -m 'not medium and not long'

.PHONY: test-medium
test-medium: $(installed) ## Run the slower tests that guard a promise; needs redis-server, mysqldump and gcc
	@pytest $(parallel) -m medium $$(python -m tests.support.promises)

.PHONY: test-long
test-long: $(installed) .cache/mysqlclient/.installed ## Run the tests that take too long for `.ci/run`
	@pytest $(parallel) -m 'long and not medium'

.PHONY: test-embedded
test-embedded: $(installed) ## Run the platform's tests on the tables of an embedded Orbit
	@ORBIT_TABLES=embedded pytest $(parallel) tests/integration/server

.PHONY: test-all
test-all: export CI = true
test-all: ## Run the linters and every test; `.ci/run all` first installs the programs that they need
	@missing=$$(.ci/missing all) && [ -z "$$missing" ] || { \
	  echo "This needs Debian's packages" $$missing "or their programs. \`.ci/run all\` installs them." >&2; exit 1; }
	@for target in lint docs test test-medium test-long test-embedded test-lowest test-django test-themes compat test-oceanbase test-oldest-mysql test-mysql-8.4; do \
	  $(MAKE) $$target || exit; \
	done

# These files are not named test_*.py, so that `make test` needs neither the git history nor further environments.
compat := tests/compat/check_*.py
plugins := tests/integration/receiver/plugins/check_plugins.py
checks := pytest --numprocesses 3 --dist loadfile --no-loadscope-reorder --timeout 600

.PHONY: compat
compat: $(installed) .cache/django-newest/.installed ## Check that the programs and the data of each release work with this tree
	@$(checks) $(compat)

# One run, so that both share their MySQL servers and keep all cores busy. The slow files come first.
.PHONY: test-quick-checks
test-quick-checks: prepare ## Check the newest release's programs, the data of all releases, and Django's plugins
	@$(checks) -m 'medium or not long' $(plugins) tests/compat/check_open_flows.py tests/compat/check_open_imports.py \
	  tests/compat/check_upgrade.py $(compat)

.PHONY: prepare
prepare: .cache/django-newest/.installed .cache/plugins/.installed mysql oldest-mysql

.PHONY: mysql
mysql: $(installed)
	@python -c 'from orbit.sandbox import mysql_server; mysql_server().close()'

# The sandbox asks each server for its version, and refuses any other. Docker or a conda client provides this one.
on_oldest_mysql := ORBIT_SANDBOX_MYSQL_VERSION=8.0.28

.PHONY: oldest-mysql
oldest-mysql: $(installed)
	@$(on_oldest_mysql) python -c 'from orbit.sandbox import mysql_server; mysql_server().close()'

# Applications choose their versions. A second environment has the lowest ones that pyproject.toml allows, and takes the
# tools of the tests from the first. PYTHONPATH would not reach the processes that tests start.
lowest := .cache/lowest
pip_lowest := $(venv)/bin/python -m pip --python $(lowest)/bin/python --disable-pip-version-check install --quiet
packages := -c 'import sysconfig; print(sysconfig.get_path("purelib"))'
share_venv = $(venv)/bin/python -c 'import site; print(f"import site; site.addsitedir({site.getsitepackages()[0]!a})")' \
  >"$$($(@D)/bin/python $(packages))/shared.pth"
$(lowest)/.installed: $(installed) tests/support/lowest.py
	@$(venv)/bin/python -m venv --clear --without-pip $(lowest)
	@$(venv)/bin/python -m tests.support.lowest >$(lowest)/constraints.txt
	@$(pip_lowest) --no-compile --constraint $(lowest)/constraints.txt -e '.[sandbox,tracing,celery]' opentelemetry-sdk >&2
	@$(share_venv)
	@touch $@

.PHONY: test-lowest
test-lowest: $(lowest)/.installed ## Test with the lowest version of every dependency, and resolve beside other packages
	@$(lowest)/bin/python -m tests.support.lowest --check
	@$(pip_lowest) --dry-run --ignore-installed '.[sandbox,tracing]' 'Django==4.2.*' 'fastapi==0.115.*' celery 'supabase>=2.34'
	@PATH="$(CURDIR)/$(lowest)/bin:$$PATH" $(lowest)/bin/python -m pytest $(parallel) -p tests.support.lowest @tests/support/lowest.txt

# Two more environments, for the oldest and the newest Django. The newest needs a newer Python than this project does, so
# without one, a conda client gets it. Neither waits for .venv.
new_python := $(shell for python in python3.14 python3.13 python3.12; do \
  $$python $(new_enough) 2>/dev/null && echo $$python && break; done)
conda := $(shell command -v micromamba || command -v mamba || command -v conda || echo micromamba)
pip_site = $(@D)/bin/python -m pip --disable-pip-version-check install --quiet --no-compile
.cache/django-oldest/.installed: pyproject.toml
	@$(PYTHON) -m venv --clear $(@D)
	@$(pip_site) -e . 'Django==4.2.*' >&2
	@touch $@
.cache/django-newest/.installed: pyproject.toml
	@rm -rf $(@D)
	@$(if $(new_python),$(new_python) -m venv $(@D),$(conda) create -q -y -p $(CURDIR)/$(@D) -c conda-forge python=3.13 pip) >&2
	@$(pip_site) -e . Django >&2
	@touch $@
# It is built, which needs gcc, pkg-config and libmariadb-dev.
.cache/django-%/.mysqlclient: .cache/django-%/.installed
	@$(pip_site) mysqlclient >&2
	@touch $@

# The plugins of Django and SQLAlchemy. Their environment takes both frameworks, in the locked versions, from .venv.
.cache/plugins/.installed: $(installed) tests/support/plugins/requirements.txt
	@$(venv)/bin/python -m venv --clear --without-pip $(@D)
	@$(share_venv)
	@$(venv)/bin/python -m pip --python $(@D)/bin/python --disable-pip-version-check install --quiet --no-deps --no-compile \
	  -r tests/support/plugins/requirements.txt >&2
	@touch $@

.PHONY: test-plugins
test-plugins: .cache/plugins/.installed ## Compare a handler's transaction with a plain one, under real plugins
	@pytest -q $(plugins)

.cache/themes/.installed: $(installed) tests/support/django_admin/themes.txt
	@$(venv)/bin/python -m pip --disable-pip-version-check install --quiet --no-deps --no-compile --upgrade --target $(@D) \
	  -r tests/support/django_admin/themes.txt >&2
	@touch $@

.PHONY: test-themes
test-themes: .cache/themes/.installed ## Test the dashboard with Unfold, Jazzmin and Grappelli; needs Chromium
	@pytest -q tests/integration/receiver/dashboard/check_themes.py

django_sites := .cache/django-oldest .cache/django-newest
.cache/django-newest/.backport: .cache/django-newest/.installed
	@$(pip_site) django-tasks >&2
	@touch $@
# The tests of `once` and `first_time` also need Celery and pytest, so they run in .venv, and only take the driver from here.
.cache/mysqlclient/.installed: $(installed)
	@$(venv)/bin/python -m pip --disable-pip-version-check install --quiet --upgrade --target $(@D) mysqlclient >&2
	@touch $@
.PHONY: test-django
test-django: test-plugins .cache/mysqlclient/.installed $(django_sites:=/.mysqlclient) .cache/django-newest/.backport ## Test the plugins, and the oldest and newest Django with both drivers
	@for site in $(django_sites); do for driver in PyMySQL mysqlclient; do \
	  echo "Django $$($$site/bin/python -m django --version) with $$driver"; \
	  SITE_PYTHON=$(CURDIR)/$$site/bin/python SITE_DRIVER=$$driver pytest -q tests/integration/receiver/test_django.py || exit; \
	done; done
	@for pair in django.tasks:PyMySQL django.tasks:mysqlclient django_tasks:mysqlclient; do \
	  echo "$${pair%:*} with $${pair#*:}"; \
	  SITE_PYTHON=$(CURDIR)/.cache/django-newest/bin/python SITE_TASKS=$${pair%:*} SITE_DRIVER=$${pair#*:} \
	    pytest -q tests/integration/receiver/test_django_tasks.py || exit; \
	done
	@SITE_PYTHON=$(CURDIR)/.cache/django-newest/bin/python pytest -q tests/integration/receiver/check_django_6.py
	@echo "once with mysqlclient"
	@PYTHONPATH=$(CURDIR)/.cache/mysqlclient SITE_DRIVER=mysqlclient \
	  pytest -q tests/faults/once/test_commits.py tests/integration/receiver/receipts/test_rules.py

core_tests := tests/integration/mysql tests/integration/receiver/inbox \
  tests/integration/receiver/outbox/test_commits.py tests/integration/receiver/embedded/test_node.py \
  tests/integration/receiver/flows tests/integration/receiver/celery/test_backend.py \
  tests/integration/server/records tests/integration/server/services/workers/test_claim.py \
  tests/integration/server/services/workers/test_search.py tests/integration/server/services/tasks/test_search.py \
  tests/integration/receiver/dashboard/test_pages.py

.PHONY: test-oldest-mysql
test-oldest-mysql: $(installed) ## Test logins, the inbox, the relay, joins, claims and an embedded Orbit on the oldest MySQL that is allowed; needs Docker or a conda client
	@$(on_oldest_mysql) pytest $(parallel) $(core_tests)

# In one process, because a further one would need longer for its start and its server than for its tests.
.PHONY: test-oldest-mysql-quick
test-oldest-mysql-quick: $(installed) ## Test only the plans of claims, and a task's whole path, on that MySQL
	@$(on_oldest_mysql) pytest -q \
	  tests/integration/server/services/workers/test_claim.py::test_the_reads_of_a_claim_go_by_their_indexes \
	  tests/integration/server/services/workers/test_search.py::test_the_searches_read_their_indexes_in_order \
	  tests/integration/server/records/test_deliveries.py \
	  tests/integration/receiver/embedded/test_node.py::test_a_killed_node_is_started_again_and_ends_with_a_killed_worker

.PHONY: test-mysql-8.4
test-mysql-8.4: $(installed) ## Run the tests of test-oldest-mysql on the oldest MySQL that is recommended
	@ORBIT_SANDBOX_MYSQL_VERSION=8.4 pytest $(parallel) $(core_tests)

.PHONY: test-oceanbase
test-oceanbase: $(installed) ## Test the platform and the receiver on seekdb, OceanBase's single-node build (Linux)
	@python -m tests.support.database.oceanbase

# The site's tools have their own environment. It takes the project, which the references import, from .venv.
site_tools := .cache/docs
$(site_tools)/.installed: $(installed) docs/site/requirements.txt
	@$(venv)/bin/python -m venv --clear --without-pip $(@D)
	@$(venv)/bin/python -m pip --python $(@D)/bin/python --disable-pip-version-check install --quiet --no-deps --no-compile \
	  -r docs/site/requirements.txt >&2
	@$(share_venv)
	@touch $@

# The theme prints a notice about MkDocs 2, which does not apply to the pinned version.
mkdocs := NO_MKDOCS_2_WARNING=1 $(site_tools)/bin/python -m mkdocs

.PHONY: docs
docs: $(site_tools)/.installed ## Build the manual as a site in build/site; any warning fails the build
	@$(mkdocs) build

.PHONY: docs-serve
docs-serve: $(site_tools)/.installed ## Serve that site, with its search, at http://127.0.0.1:8000
	@$(mkdocs) serve

.PHONY: openapi
openapi: $(installed) ## Write docs/openapi.json again, after a change of the HTTP operations
	@python -c 'from orbit.server.web.http import openapi, routes; print(openapi.text(routes.ENDPOINTS), end="")' \
	  > docs/openapi.json

.PHONY: unit
unit: $(installed) ## Run the tests that need no database
	@pytest tests/unit tests/contract

.PHONY: fuzz
fuzz: $(installed) ## Try random input for some minutes: JSON, messages, events and MySQL packets
	@HYPOTHESIS_PROFILE=fuzz pytest --numprocesses 4 --timeout 0 tests/unit/protocol tests/unit/toxiproxy

# Into the same environment, without moving a version that the lock has chosen.
atheris := $(venv)/.atheris
$(atheris): $(installed)
	@echo "installing atheris (once)" >&2
	@$(venv)/bin/python -m pip freeze --exclude-editable >$(venv)/constraints.txt
	@$(venv)/bin/python -m pip --disable-pip-version-check install --quiet --no-build-isolation \
	  --constraint $(venv)/constraints.txt -e '.[fuzz]' >&2
	@touch $@

.PHONY: fuzz-guided
fuzz-guided: $(atheris) ## Try input that reaches new code in each parser: SECONDS=600 ONLY=json
	@python -m tests.support.fuzz --seconds $(SECONDS) $(ONLY)

.PHONY: integration
integration: $(installed) ## Run the tests with real MySQL, sockets, processes and faults
	@pytest $(parallel) tests/integration tests/faults

.PHONY: screenshots
screenshots: $(installed) ## Write the images in docs/images again, after a change of a web page
	@for page in receiver/observe/page receiver/celery/test_operating.py receiver/dashboard server/web/pages; do \
	  WRITE_SCREENSHOTS=1 pytest -k screenshot tests/integration/$$page || exit; \
	done

SEED ?= 1
SECONDS ?= 60
ONLY ?=
BESIDE ?=
# ONLY names faults of one kind of run. BESIDE names a release for some nodes and receivers; 0.6.0 cannot run flows,
# and the imports need `once` of 0.8.0.
HANDLER ?= $(if $(ONLY),orm,orm app embedded $(if $(filter 63de22ce,$(BESIDE)),,flows separate-flows) $(if $(filter 63de22ce f4855225,$(BESIDE)),,imports))

.PHONY: chaos
chaos: $(installed) ## Let everything fail at random and check every event: SEED=7 SECONDS=300 ONLY=kill HANDLER=processes BESIDE=15a7c2ee
	@for handler in $(HANDLER); do \
	  python -m tests.support.chaos --seed $(SEED) --seconds $(SECONDS) --only "$(ONLY)" --handler $$handler \
	    $(if $(BESIDE),--beside $(BESIDE)) || exit; \
	done

SEQUENCES ?= 100

.PHONY: repairs
repairs: $(installed) ## Mix restores, renames, prunes and replays at random, and check every row: SEED=7 SEQUENCES=500
	@python -m tests.support.repairs.machine $(SEED) $(SEQUENCES)
	@python -m tests.support.repairs.chains $(SEED) $(SEQUENCES)
	@python -m tests.support.repairs.flows $(SEED) $(SEQUENCES)

CANVASES ?= 200

.PHONY: canvases
canvases: $(installed) ## Compare random chains, groups and chords with Celery on Redis: SEED=7 CANVASES=1000
	@python -m tests.support.canvases $(SEED) $(CANVASES)

.PHONY: failover
failover: $(installed) ## Kill, cut off and restart the servers of a replicated MySQL at work, and print figures
	@python -m tests.support.failover

# Into the same environment, without moving a version that the lock has chosen.
peers := $(venv)/.peers
$(peers): $(installed)
	@echo "installing what the benchmarks compare with (once)" >&2
	@$(venv)/bin/python -m pip freeze --exclude-editable >$(venv)/constraints.txt
	@$(venv)/bin/python -m pip --disable-pip-version-check install --quiet --no-build-isolation \
	  --constraint $(venv)/constraints.txt -e '.[bench]' >&2
	@touch $@

.PHONY: bench
bench: $(peers) ## Measure Orbit against others, side by side; BENCH=steady runs one (docs/benchmarks.md)
	@python -m bench $(BENCH)

.PHONY: demo
demo: $(installed) ## Run the receiver once with a temporary MySQL and Orbit
	@orbit-sandbox run -- sh -c 'receiver init && receiver demo'

.PHONY: demo-lost-commit
demo-lost-commit: $(installed) ## The same, but drop MySQL's answer to the first COMMIT
	@orbit-sandbox run -- sh -c 'receiver init && python -m toxiproxy run --dsn-env ORBIT_RECEIVER_DSN \
	  --fault drop-commit-ok --nth 1 -- receiver demo'

.PHONY: demo-shop
demo-shop: $(installed) ## Run the example shop: orders, their results and webhooks
	@orbit-sandbox run -- sh examples/shop/demo.sh

.PHONY: clean
clean: ## Remove everything that these targets created
	@rm -rf $(venv) .cache build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	@find . -name __pycache__ -type d -prune -exec rm -rf {} +
