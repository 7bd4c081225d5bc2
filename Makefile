# Every command a developer needs. `make` alone lists them.

# One build folder for all clones. What is tried and tested is built without optimising, which takes a quarter of the time; what
# is installed or measured is optimised.
CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)
export CARGO_TARGET_DIR ?= $(CACHE)/trefoil/target
# RocksDB is compiled by itself, once for all builds: scripts/rocksdb.
export ROCKSDB_LIB_DIR := $(CACHE)/trefoil/rocksdb-$(shell sed -n '/^name = "librocksdb-sys"/{n;s/version = "\(.*\)"/\1/p;}' Cargo.lock)
export ROCKSDB_STATIC := 1
# Incremental data slows down a clone's first build. `CARGO_INCREMENTAL=1 make test` pays off when you run it again and again.
export CARGO_INCREMENTAL ?= 0
CARGO_FLAGS := --release --locked --workspace
PREFIX ?= /usr/local
UNITS ?= /etc/systemd/system
PROGRAM := $(CARGO_TARGET_DIR)/release/trefoil

.PHONY: help deps build install package picture demo accept check test test-long fuzz simulate scale sabotage bench recovery jepsen jepsen-all jepsen-selftest upgrade fmt

help:
	@echo 'make demo     a whole cloud on this machine, told step by step, verified and removed again (root; STORY=balancing|guests|storage)'
	@echo 'make accept   what the product promises, tried on clouds of its own: what, bar, seen, verdict'
	@echo '              (PART=balancing|trust|surfaces|guests|house|networks|hosts|volumes|everyday|aws ONLY=part of a line)'
	@echo 'make check    format, clippy and tests of the crates that need neither RocksDB nor libvirt: a minute'
	@echo 'make test     every check, and all but the long tests; ends with a line of counts'
	@echo 'make test-long  what takes longer: guests that boot, drills, more faults, and three machines with systemd, installed by the manual (root)'
	@echo '              (PART=seeds|properties|jepsen|bucket|growths|drills|hypervisor|guests|everyday|volumes|debian12|debian13|tutorial|demo|installation|format0|packets|upgrade)'
	@echo 'make fuzz     a coverage-guided fuzzer on each of our parsers (TIME=seconds ONLY=name)'
	@echo 'make simulate  a cloud from each of SEEDS seeds, under faults, beginning with FROM; or the story of one SEED'
	@echo 'make scale    what a machine costs the quorum as the cloud grows, up to a million of them; MACHINES=1000,10000 for less'
	@echo 'make sabotage  breaks the product in one place after another: does a test notice? (ONLY=part of a name)'
	@echo 'make bench    writes, reads and failover beside etcd, lists, watchers and heartbeats of a larger cloud, machines beside plain libvirt'
	@echo "              (ARGS='--grown 20000 --hosts 10000' and more: ARGS=--help)"
	@echo 'make recovery  cuts the power of real hosts in namespaces TIMES times (20), and measures (root)'
	@echo 'make jepsen   clients and machines on a real cloud under faults of every family, ten minutes; a verdict'
	@echo '              (TIME=seconds SEED=number NEMESIS=kill,host,mix WORKLOAD=register,machines CONTROLLERS=5; WORKLOAD=lb or volumes runs by itself)'
	@echo 'make jepsen-all  each family for itself, five controllers, mixes, every state of the links: hours'
	@echo 'make jepsen-selftest  bugs put into a copy of the product: does the named checker find each? (ONLY=part of a name)'
	@echo 'make upgrade  from the released program to this one, back, and forward again, under load and under real guests (root)'
	@echo '              (ONLY=simulated|guests; ONLY=later: from this one to a later one with more fields)'
	@echo 'make build    the binaries, in $(CARGO_TARGET_DIR)/release'
	@echo 'make install  what was built, its units, user and directories; where libvirt is, also what confines guests (root; PREFIX=$(PREFIX) UNITS=$(UNITS) DESTDIR=)'
	@echo 'make package  the Debian packages trefoil and trefoil-host, with the images (they need the packages of make deps)'
	@echo "make picture  the README's picture of the web console"
	@echo 'make fmt      write the source in the one format'
	@echo 'make deps     say which Debian packages are missing; as root, install them (FOR=build|test|demo|ceph)'

deps:
	@scripts/deps $(or $(FOR),demo)

build:
	@scripts/deps build && scripts/rocksdb
	cargo build $(CARGO_FLAGS) --bins

# The program is exchanged in one moment: whoever calls it meanwhile has the old one or the new one.
# What is built into DESTDIR is packed and unpacked elsewhere: no user and no directory of this machine belongs to it.
install:
	@test -x $(PROGRAM) || { echo 'there is no $(PROGRAM): make build' >&2; exit 1; }
	install -D -m 0755 $(PROGRAM) $(DESTDIR)$(PREFIX)/bin/trefoil.new
	mv $(DESTDIR)$(PREFIX)/bin/trefoil.new $(DESTDIR)$(PREFIX)/bin/trefoil
	install -d $(DESTDIR)$(UNITS)
	@for unit in packaging/systemd/*; do \
	  sed 's|/usr/local/bin/|$(PREFIX)/bin/|' $$unit >$(DESTDIR)$(UNITS)/$${unit##*/} || exit 1; \
	  chmod 0644 $(DESTDIR)$(UNITS)/$${unit##*/}; \
	done
ifeq ($(DESTDIR),)
	getent passwd trefoil >/dev/null || useradd --system --home-dir /var/lib/trefoil --shell /usr/sbin/nologin trefoil
	install -d -m 0755 /var/lib/trefoil
	install -d -m 0711 -o trefoil -g trefoil /var/lib/trefoil/controller
	test ! -d /run/systemd/system || systemctl daemon-reload
	! getent group libvirt-qemu >/dev/null || packaging/install-host
endif

package:
	@scripts/deps demo && scripts/rocksdb
	cargo build $(CARGO_FLAGS) --bin trefoil
	@TREFOIL_BIN=$(PROGRAM) packaging/debian/build $(CARGO_TARGET_DIR)/package

picture: build
	@scripts/deps test
	TREFOIL_PICTURE=$(CARGO_TARGET_DIR)/picture $(CARGO_TARGET_DIR)/release/accept --part surfaces --only Twelve
	base64 -d $(CARGO_TARGET_DIR)/picture >docs/console.png

demo:
	@scripts/deps $(if $(filter storage,$(STORY)),ceph,demo) && scripts/rocksdb
	@echo 'building: a few minutes the first time, on two cores'
	cargo build --locked --workspace --bin trefoil --bin demo
	@$(CARGO_TARGET_DIR)/debug/demo $(if $(STORY),--story $(STORY))

# Crates that need neither RocksDB nor libvirt.
QUICK := -p model -p api -p testkit -p jepsen -p director -p diskfiles -p cli
check: export CARGO_INCREMENTAL := 1
check:
	cargo fmt --all --check
	cargo clippy --locked $(QUICK) -p simulation --all-targets --quiet -- -D warnings
	LOGS=16 cargo test --locked $(QUICK) --quiet

# The program ends with 0 when every bar was reached, 1 when one was missed, 2 when something was skipped; make with 2 for either.
accept: build
	@$(CARGO_TARGET_DIR)/release/accept $(if $(PART),--part $(PART)) $(if $(ONLY),--only '$(ONLY)')

test:
	@scripts/deps test && scripts/rocksdb
	@scripts/test

test-long:
	@scripts/test-long $(PART)

# TIME and ONLY reach the script through the environment.
fuzz:
	@scripts/fuzz

simulate:
	@scripts/deps build && scripts/rocksdb
	cargo build --release --locked --workspace --bin simulate
	@$(CARGO_TARGET_DIR)/release/simulate $(if $(SEEDS),--seeds $(SEEDS)) $(if $(FROM),--from $(FROM)) $(if $(SEED),--seed $(SEED))

scale:
	@scripts/deps build && scripts/rocksdb
	cargo build --release --locked --workspace --bin scale
	@$(CARGO_TARGET_DIR)/release/scale $(if $(MACHINES),--machines $(MACHINES))

sabotage:
	@scripts/deps build && scripts/rocksdb
	cargo build --locked --workspace --bin sabotage
	@$(CARGO_TARGET_DIR)/debug/sabotage $(if $(ONLY),--only '$(ONLY)')

bench: build
	@$(CARGO_TARGET_DIR)/release/bench --json $(CARGO_TARGET_DIR)/bench.json $(ARGS)

recovery: build
	@scripts/deps demo
	@scripts/recovery $(CARGO_TARGET_DIR)/release/trefoil $(CARGO_TARGET_DIR)/recovery $(TIMES)

jepsen: build
	@$(CARGO_TARGET_DIR)/release/trefoil-jepsen --seconds $(or $(TIME),600) $(if $(SEED),--seed $(SEED)) $(if $(NEMESIS),--nemesis $(NEMESIS)) $(if $(WORKLOAD),--workload $(WORKLOAD)) $(if $(CONTROLLERS),--controllers $(CONTROLLERS))

jepsen-all: build
	@scripts/jepsen-all $(CARGO_TARGET_DIR)/release/trefoil-jepsen $(CARGO_TARGET_DIR)/jepsen $(TIME)

upgrade:
	@scripts/deps $(if $(filter simulated later,$(ONLY)),build,demo) && scripts/rocksdb
	cargo build --locked --workspace --bin trefoil --bin trefoil-jepsen --bin upgrade
	@$(CARGO_TARGET_DIR)/debug/upgrade $(if $(ONLY),--only $(ONLY))

jepsen-selftest:
	@scripts/deps build && scripts/rocksdb
	cargo build --release --locked --workspace --bin trefoil-jepsen --bin selftest
	@$(CARGO_TARGET_DIR)/release/selftest --release $(if $(ONLY),--only '$(ONLY)')

fmt:
	cargo fmt --all
