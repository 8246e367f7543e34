# dc's few entry points; cargo does the work. Commands go to target/release.
PREFIX ?= /usr/local
DESTDIR ?=
BINDIR = $(DESTDIR)$(PREFIX)/bin
LIBDIR = $(DESTDIR)$(PREFIX)/lib
LIBEXECDIR = $(DESTDIR)$(PREFIX)/libexec/dc
INCLUDEDIR = $(DESTDIR)$(PREFIX)/include
PYTHONDIR ?= $(PREFIX)/lib/dc/python
MANDIR = $(DESTDIR)$(PREFIX)/share/man
COMPLETIONDIR = $(DESTDIR)$(PREFIX)/share/bash-completion/completions
ZSHDIR ?= $(PREFIX)/share/zsh/site-functions
FISHDIR = $(DESTDIR)$(PREFIX)/share/fish/vendor_completions.d
# Symbols are a seventh of the programs' size. Remove -s to keep them for profiles and backtraces.
INSTALL_PROGRAM ?= install -s -m 755
RELEASE = $(or $(CARGO_TARGET_DIR),target)/release

.PHONY: build gather demo test check fuzz trust soak bench deb dist rpm install clean

# Huge pages save rustc about a twentieth of its time.
build: export MALLOC_CONF = thp:always,metadata_thp:always
build:
	@pkg-config --exists hwloc || { echo "make build: hwloc's development files are missing: install libhwloc-dev and" \
		"pkg-config, or as root run tools/deps" >&2; exit 1; }
	cargo build --locked --release
	@tools/gather --if-possible

# dcgather as by `make build`, and the Rust example and the benchmark that need an MPI.
gather:
	tools/deps --for gather
	tools/gather

demo:
	tools/deps --for demo
	examples/ocean/demo

# The inner loop: unit tests, and dcrun on one machine. Installs nothing.
test:
	tools/check --quick

check:
	tools/deps --for check
	tools/check

# Every decoder, a minute each; FUZZ="--seconds 600 job" gives one of them ten.
FUZZ ?= --seconds 60
fuzz:
	tools/deps --for check
	tools/fuzz $(FUZZ)

# All that proves a promise, with counts and seeds; DC_TRUST=quick for less than a minute of it.
trust:
	tools/deps --for trust
	tools/trust

# The same for DC_SOAK_HOURS (2), with new seeds each time.
soak:
	tools/deps --for trust
	tools/trust --soak

# Without the links of an installation, each script and step would make its own.
bench:
	tools/deps --for build
	cargo build --locked --release --workspace
	-tools/gather
	tools/slurm-links ../../../release/dcrun $(RELEASE)/../libexec/dc/slurm
	$(RELEASE)/dc-bench $(BENCH)

# A Debian package in target/ of what `make build` left.
deb:
	tools/deps --for deb
	tools/deb

# An archive in target/ that needs only glibc 2.28, and an rpm of the same commands.
dist:
	tools/dist

rpm: dist
	tools/rpm

# Installs what `make build` left; so that root needs no toolchain. dc-exec gets its rights from dc-setup.
install:
	install -d $(BINDIR) $(LIBDIR) $(LIBEXECDIR) $(INCLUDEDIR)
	$(INSTALL_PROGRAM) $(RELEASE)/dcrun $(RELEASE)/dcspool $(RELEASE)/dcsched $(RELEASE)/dcd $(RELEASE)/dcweb $(BINDIR)
	for name in dcbatch dcinfo dcqueue dccancel dcctl dcacct dccron dclog dcmpiexec; do ln -sf dcrun $(BINDIR)/$$name || exit; done
	install -m 755 contrib/systemd/dc-setup $(BINDIR)
	$(INSTALL_PROGRAM) $(RELEASE)/dc-starter $(RELEASE)/dc-exec $(RELEASE)/libdcmpitime.so $(LIBEXECDIR)
	install -m 755 contrib/slurm/dc-slurm contrib/hosts/dc-hosts $(LIBEXECDIR)
	install -m 755 contrib/systemd/dc-certificates contrib/systemd/dc-etcd $(LIBEXECDIR)
	install -m 644 contrib/systemd/dc-setup-* $(LIBEXECDIR)
	tools/slurm-links ../../../bin/dcrun $(LIBEXECDIR)/slurm
	for mpi in mpich openmpi; do \
		[ ! -e $(RELEASE)/dcgather-$$mpi ] || $(INSTALL_PROGRAM) $(RELEASE)/dcgather-$$mpi $(LIBEXECDIR) || exit; \
	done
	@[ -e $(RELEASE)/dcgather-mpich ] || [ -e $(RELEASE)/dcgather-openmpi ] || \
		echo "make install: without dcgather, so results come without MPI: make build needs an mpicc and libclang-dev for it" >&2
	install -m 644 spool/capi/include/*.h spool/capi/include/*.f90 $(INCLUDEDIR)
	tools/static-library $(RELEASE)/libdcspool.a $(LIBDIR)/libdcspool.a
	$(INSTALL_PROGRAM) $(RELEASE)/libdcspool.so $(LIBDIR)/libdcspool.so.0
	ln -sf libdcspool.so.0 $(LIBDIR)/libdcspool.so
	install -D -m 644 python/dcspool.py $(DESTDIR)$(PYTHONDIR)/dcspool.py
	install -D -m 644 -t $(DESTDIR)$(PYTHONDIR)/dc python/dc/*.py python/dc/py.typed
	install -D -m 644 -t $(DESTDIR)$(PREFIX)/share/dc contrib/prometheus/dc-rules.yml
	install -D -m 644 -t $(DESTDIR)$(PREFIX)/share/dc/recipes dcrun/recipes/*.toml
	install -D -m 644 contrib/completion/dc.bash $(COMPLETIONDIR)/dcrun
	install -D -m 644 contrib/completion/dc.zsh $(DESTDIR)$(ZSHDIR)/_dcrun
	install -D -m 644 contrib/completion/dc.fish $(FISHDIR)/dcrun.fish
	for name in dcmpiexec dcbatch dcacct dccron dcinfo dclog dcqueue dccancel dcctl dcspool dcsched dcd dcweb; do \
		ln -sf dcrun $(COMPLETIONDIR)/$$name && ln -sf dcrun.fish $(FISHDIR)/$$name.fish || exit; \
	done
	for page in man/*.[1-9]; do \
		install -D -m 644 $$page $(MANDIR)/man$${page##*.}/$${page##*/} || exit; \
	done

clean:
	cargo clean
	$(MAKE) -C examples/ocean clean
	$(MAKE) -C examples/shallow clean
	rm -rf out
