# The tests need real servers; setup installs them. The linters and the servers written in Go are pinned under tools/, in modules of
# their own, so that they raise no version in go.mod, and are built into bin/.

.DEFAULT_GOAL := help
.PHONY: help servers setup setup-long test-short test test-all test-long test-modules cover lint check vulncheck images mmdebstrap test-containers test-mysql test-matrix bench torture model mutate mutate-safety tidy update
.NOTPARALLEL: # many tests depend on timing

NESTED := bench examples/recipes internal/test/containers internal/test/drivers lockerotel s3backend
# s3backend has a script in place of go mod tidy.
PLAIN_MODULES := . $(filter-out s3backend,$(NESTED))
PUBLISHED := . lockerotel s3backend
# Code in nested modules is linted from this commit on.
LINT_FROM := 2eec176
# Without inlining and debug information, large servers compile sooner.
QUICK_BUILD := -gcflags='all=-l -dwarf=false' -ldflags='-s -w'

# What a test may not skip (see internal/test/servertest).
export LOCKER_TEST_REQUIRE ?= redis,etcd,postgres,mariadb,kubernetes,s3
# By default, every test process sleeps for a second before it exits.
export GORACE ?= atexit_sleep_ms=0
# Each build setting compiles the dependencies again. So programs are built without cgo, as the command is.
images torture bin/actionlint bin/golangci-lint bin/govulncheck bin/vet: export CGO_ENABLED := 0

help: ## show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-17s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# $(call install,PACKAGES,WHAT) installs Debian's or Ubuntu's packages. Elsewhere it says what to install.
install = \
	if ! command -v apt-get >/dev/null; then echo "$@: install $(2) with your system's package manager" >&2; exit 1; fi; \
	if [ "$$(id -u)" -ne 0 ]; then sudo=sudo; fi; \
	export DEBIAN_FRONTEND=noninteractive; \
	$$sudo apt-get update -q; \
	$$sudo apt-get install -q -y --no-install-recommends $(1)
SERVER_NAMES := PostgreSQL 14 or later, PgBouncer, MariaDB, and Redis 6.2 or later, or Valkey,

servers: bin/etcd
	@set -e; \
	missing=; \
	command -v redis-server >/dev/null || command -v valkey-server >/dev/null || missing=redis-server; \
	command -v initdb >/dev/null || ls /usr/lib/postgresql/*/bin/initdb >/dev/null 2>&1 || missing="$$missing postgresql"; \
	command -v pgbouncer >/dev/null || [ -x /usr/sbin/pgbouncer ] || missing="$$missing pgbouncer"; \
	command -v mariadb-install-db >/dev/null || missing="$$missing mariadb-server"; \
	if [ -z "$$missing" ]; then exit 0; fi; \
	$(call install,$$missing,$(SERVER_NAMES))

setup: servers ## install the servers, and a C compiler for the race detector (Debian, Ubuntu; elsewhere it says what to install)
	@set -e; \
	if command -v "$$(go env CC)" >/dev/null; then exit 0; fi; \
	$(call install,gcc libc6-dev,a C compiler)

setup-long: setup bin/etcd-old bin/kube-apiserver bin/versitygw ## also build the servers that only the long tests need

# CI=true gives the conformance suite the wider time limits that a busy machine needs. make lint vets.
TEST := CI=true go test -vet=off -parallel 4
WITH_SERVERS := PATH="$(CURDIR)/bin:$$PATH" $(TEST) -race -shuffle=on -p 1 -timeout 20m
LONG_TEST := LOCKER_TEST_LONG=1 $(WITH_SERVERS)
# DEFERRED names the list of the tests that make test has left out (see internal/test/servertest/deferred.go).
REST_OF_TESTS := $(if $(DEFERRED),LOCKER_TEST_LONG=deferred $(WITH_SERVERS) -run "$$(sort -u $(DEFERRED) | paste -sd '|' -)",$(LONG_TEST))

test-short: ## short tier: run the tests that need no server
	$(TEST) -short ./...

# Only the race detector needs cgo. Without it, the tests share their compiled packages with the command.
RACE := $(filter -race -race=true,$(GOFLAGS) $(shell go env GOFLAGS))
test: export CGO_ENABLED := $(if $(RACE),1,0)
test: $(if $(RACE),setup,servers) ## standard tier: also run those on single servers; GOFLAGS=-race adds the race detector
	@# Compile first, so that the compiler delays no test. Some tests build the command.
	go list -test -export -f '{{""}}' ./...
	CGO_ENABLED=0 go build -race=false -o /dev/null ./cmd/locker
	$(TEST) ./...

test-all: ## long tier: run everything, with the race detector
	GOFLAGS="$$(go env GOFLAGS) -race -shuffle=on" $(MAKE) test
	$(MAKE) test-long test-modules torture test-containers test-mysql

# Only a package whose tests import servertest can have more to run than make test has.
TIERED = $(shell go list -f '{{.ImportPath}} {{.TestImports}} {{.XTestImports}}' ./... | awk '/internal\/test\/servertest/ { print $$1 }')
# Packages run one at a time, because on two cores a neighbor can delay a renewal past a test's short TTL.
# Those on a fake clock do not mind delays, and run in pairs.
FAKE_CLOCK := ./job ./conformance/internal/mutation ./internal/test/client ./internal/renewal
ON_KUBERNETES := ./kubebackend ./internal/command ./internal/test/torture
IN_OWN_PARTS := ./redisbackend ./sqlbackend ./internal/test/compat ./internal/test/routine $(ON_KUBERNETES)
import_paths = $(patsubst ./%,github.com/locker/locker/%,$(1))
OTHERS = $(filter-out $(call import_paths,$(FAKE_CLOCK) $(IN_OWN_PARTS)),$(TIERED))
# The command's tests of signals and terminals run again with the supervisor that macOS gets.
SIGNAL_FILES := $(patsubst %,internal/command/%_test.go,background group jobs run suspend terminal tree workers)
SIGNAL_TESTS = TestStoppedJobIsUnfinished|$(shell grep -ho '^func Test[A-Za-z0-9]*' $(SIGNAL_FILES) | cut -d ' ' -f 2 | paste -sd '|' -)

# The nightly workflow has a job for each part.
LONG_PARTS := $(addprefix test-long-,others redis sql kubernetes compat routine portable)
.PHONY: $(LONG_PARTS)

ifdef PKG
# $(call if_tested,PACKAGES,SERVER) is the server if PKG has one of the packages.
if_tested = $(if $(filter $(call import_paths,$(1)),$(shell go list $(PKG))),$(2))
test-long: setup $(call if_tested,$(ON_KUBERNETES),bin/kube-apiserver) $(call if_tested,./internal/test/routine,bin/etcd-old)
	$(LONG_TEST) $(PKG)
else
test-long: setup bin/etcd-old bin/kube-apiserver ## run the long tier of the root module, or of PKG=./sqlbackend
	$(MAKE) --keep-going $(LONG_PARTS)
endif

test-long-others: setup
	$(REST_OF_TESTS) $(or $(OTHERS),./...)
	$(REST_OF_TESTS) -p 2 $(FAKE_CLOCK)
	$(LONG_TEST) -tags locker_portable ./filebackend ./internal/clock

test-long-redis: setup
	$(REST_OF_TESTS) ./redisbackend

test-long-sql: setup
	$(REST_OF_TESTS) ./sqlbackend

test-long-kubernetes: setup bin/kube-apiserver
	$(REST_OF_TESTS) $(ON_KUBERNETES)
	$(LONG_TEST) -tags locker_portable -run '^($(SIGNAL_TESTS))$$' ./internal/command

test-long-compat: setup
	$(REST_OF_TESTS) ./internal/test/compat
	$(LONG_TEST) -tags locker_portable -run TestMixedVersions/file ./internal/test/compat

test-long-routine: setup bin/etcd-old
	$(REST_OF_TESTS) ./internal/test/routine

# The suite runs again with the clock that Windows and the BSDs get.
test-long-portable: setup
	$(LONG_TEST) -tags locker_portable -run '^Test(Redis|Etcd|Postgres)Conformance$$|^TestStallInOpen' \
		./redisbackend ./etcdbackend ./pgbackend

test-modules: setup-long ## run the long tier of the nested modules
	set -e; for module in s3backend lockerotel examples/recipes internal/test/drivers; do (cd $$module && $(LONG_TEST) ./...); done
	CI=true CGO_ENABLED=0 go -C bench test -vet=off ./...

# go test -cover counts only a package's own tests. Most of the root's are in internal/test/client, and a backend's
# tests also cover its internal packages.
coverage = $(WITH_SERVERS) -coverpkg $(2) -coverprofile bin/cover-$(1).out $(2) $(3)

cover: setup ## measure the coverage of the root package, Redis, etcd and PostgreSQL in the standard tier
	$(call coverage,root,.,./internal/test/client)
	$(call coverage,redis,./redisbackend/...)
	$(call coverage,etcd,./etcdbackend/...)
	$(call coverage,postgres,./pgbackend/...)
	@for name in root redis etcd postgres; do \
		go tool cover -func bin/cover-$$name.out | awk -v name=$$name 'END { printf "%-9s %s\n", name, $$NF }'; \
	done

# With -race, the linters and the tests share their compiled packages.
LINT := GOFLAGS="$$(go env GOFLAGS) -race" $(CURDIR)/bin/golangci-lint run
# Go 1.26's own vet has neither of these two analyzers.
CROSS_VET := bin/vet -scannererr=false -sqlrowserr=false

UNTIDY := { echo "check: a go.mod or go.sum is out of date: run make tidy" >&2; exit 1; }

lint: bin/actionlint bin/golangci-lint ## vet and lint every module and the workflow, and check formatting and go.mod
	for module in $(PLAIN_MODULES); do go -C $$module mod tidy -diff || $(UNTIDY); done
	s3backend/tidy.sh -diff || $(UNTIDY)
	bin/actionlint .github/workflows/*.yml
	bin/golangci-lint fmt --diff
	$(LINT) ./...
	set -e; for module in . $(NESTED); do go -C $$module vet -race ./...; done
	set -e; for module in $(NESTED); do (cd $$module && $(LINT) --new-from-rev $(LINT_FROM) ./...); done

check: lint bin/vet ## run make lint, and vet for macOS, Windows and 32 bits
	GOOS=darwin GOARCH=arm64 $(CROSS_VET) ./...
	GOOS=windows GOARCH=amd64 $(CROSS_VET) ./...
	GOOS=linux GOARCH=386 $(CROSS_VET) ./...

vulncheck: bin/govulncheck ## look for known vulnerabilities in the published modules; needs vuln.go.dev, or FLAGS="-db URL"
	@failed=0; \
	for module in $(PUBLISHED); do \
		echo "vulncheck: $$module"; \
		bin/govulncheck -C $$module $(FLAGS) ./... || failed=1; \
	done; \
	exit $$failed

images: mmdebstrap ## build server images instead of pulling them (Debian, Ubuntu): all, or IMAGES="redis:7.0 …"
	go -C internal/test/containers run . images $(IMAGES)

mmdebstrap:
	@set -e; \
	if command -v mmdebstrap >/dev/null || ! command -v apt-get >/dev/null; then exit 0; fi; \
	$(call install,mmdebstrap uidmap debian-archive-keyring gpg)

test-containers: ## run the tests in containers, on the images that LOCKER_TEST_{REDIS,ETCD,POSTGRES}_IMAGE name, or the defaults
	@docker version --format 'Docker {{.Server.Version}}'
	CGO_ENABLED=0 go -C internal/test/containers run . images usual || $(MAKE) images IMAGES=usual
	CI=true LOCKER_TEST_REQUIRE=containers go -C internal/test/containers test -vet=off -race -shuffle=on -count=1 -timeout 30m .

# Oracle's MySQL comes from its image, unless you name a server of your own.
UNPACKED_MYSQLD := $(if $(LOCKER_TEST_MYSQLD),,bin/mysql/mysqld)
MYSQLD := $(or $(LOCKER_TEST_MYSQLD),$(CURDIR)/$(UNPACKED_MYSQLD))
# These have a subtest for each server.
ON_EACH_SERVER := SharedStatements|MySQLSettings|FirstInserts|CreateFloor|RenewalNeeds|LockedRow|Overdue|HeldLocks|MySQLTLS
MYSQL_TESTS := ^Test(MySQL|ConformanceInGroupsOnMySQL)$$|^Test($(ON_EACH_SERVER))/^MySQL$$

test-mysql: $(UNPACKED_MYSQLD) ## run the suite and the tests of the SQL statements on MySQL 9.7 (Linux)
	LOCKER_TEST_MYSQLD=$(MYSQLD) LOCKER_TEST_REQUIRE=mysql $(LONG_TEST) -run '$(MYSQL_TESTS)' ./sqlbackend

test-matrix: mmdebstrap ## run them on every available version, and write docs/tested-versions.md; or on VERSIONS="redis:8 …"
	go -C internal/test/containers run . matrix $(VERSIONS)

bench: setup ## compare with other libraries, on private servers, in one run; also on MySQL, after make test-mysql
	LOCKER_TEST_MYSQLD=$(MYSQLD) go -C bench run .

torture: setup ## torture every backend for TIME=20s, all at the same time, or the locks at URL=…
	go run ./internal/test/torture $(if $(URL),-url '$(URL)') $(if $(TIME),-time $(TIME)) $(if $(SEED),-seed $(SEED))

model: ## run the Redlock model with 20,000 seeds
	LOCKER_TEST_LONG=1 go test ./redisbackend/internal/redlock -count=1 -v -run '^TestRedlockModel' -model 20000

mutate: ## run the conformance suite against mutants of three backends; FLAGS="-run httplock" selects some
	go -C tools run ./mutate $(FLAGS)

mutate-safety: setup-long $(UNPACKED_MYSQLD) ## remove each condition of "Why it is safe", and see its test fail; FLAGS="-run etcd" selects some
	PATH="$(CURDIR)/bin:$$PATH" LOCKER_TEST_MYSQLD=$(MYSQLD) go run ./internal/test/safety/mutate $(FLAGS)

tidy: ## after a dependency has changed, tidy the modules and regenerate modules.golden
	set -e; for module in $(PLAIN_MODULES); do go -C $$module mod tidy; done
	s3backend/tidy.sh
	go test ./internal/test/repo -count=1 -run '^TestModules$$' -update

update: ## regenerate the other golden files and docs/command.md; review the diff
	go test ./internal/test/repo -count=1 -run '^TestAPI$$' -update
	go test ./sqlbackend -count=1 -run '^TestGrantSQL$$' -update
	go test ./pgbackend/internal/query -count=1 -run '^TestStatementsSQL$$' -update
	go test ./internal/command -count=1 -run '^TestDocument$$' -update

bin/etcd: tools/etcd/go.mod tools/etcd/go.sum
	CGO_ENABLED=0 go build -C tools/etcd -race=false -o $(CURDIR)/bin/etcd go.etcd.io/etcd/server/v3
	@touch $@

bin/etcd-old: tools/etcd-old/go.mod tools/etcd-old/go.sum
	CGO_ENABLED=0 go build -C $(<D) -race=false -o $(CURDIR)/$@ go.etcd.io/etcd/server/v3
	@touch $@

bin/kube-apiserver: tools/kube-apiserver/go.mod tools/kube-apiserver/go.sum
	CGO_ENABLED=0 go build -C $(<D) $(QUICK_BUILD) -o $(CURDIR)/$@ k8s.io/kubernetes/cmd/kube-apiserver
	@touch $@

bin/versitygw: tools/versitygw/go.mod tools/versitygw/go.sum
	CGO_ENABLED=0 go build -C $(<D) $(QUICK_BUILD) -o $(CURDIR)/$@ github.com/versity/versitygw/cmd/versitygw
	@touch $@

bin/mysql/mysqld: tools/mysqld.sh
	$(MAKE) images IMAGES=mysql:9.7
	tools/mysqld.sh locker-test/mysql:9.7 $(@D)

bin/actionlint: tools/actionlint/go.mod tools/actionlint/go.sum
	GOBIN=$(CURDIR)/bin go install -C $(<D) tool
	@touch $@

bin/golangci-lint: tools/go.mod tools/go.sum
	GOBIN=$(CURDIR)/bin go install -C tools tool
	@touch $@

bin/govulncheck: tools/govulncheck/go.mod tools/govulncheck/go.sum
	GOBIN=$(CURDIR)/bin go install -C $(<D) tool
	@touch $@

bin/vet: tools/go.mod tools/go.sum tools/vet/main.go
	go build -C tools -o $(CURDIR)/$@ ./vet
	@touch $@

.PHONY: dist
dist: ## build the command for Linux and macOS into dist/, with licenses and checksums
	tools/dist.sh
