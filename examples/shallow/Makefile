# Builds the example for one MPI, in C and in Fortran: make -C examples/shallow MPICC=mpicc.mpich MPIFC=mpifort.mpich
# DC_LIB is where `make build` leaves libdcspool.a; of an installed dc it is PREFIX/lib, and DC_INCLUDE is PREFIX/include.
# The programs go to OUT.
TARGET = $(or $(CARGO_TARGET_DIR),$(CURDIR)/../../target)
DC_LIB ?= $(TARGET)/release
DC_INCLUDE ?= ../../spool/capi/include
OUT ?= .

MPICC ?= mpicc
MPIFC ?= mpifort
# No contraction into fused operations: the same bits wherever it is compiled.
CFLAGS ?= -O3 -Wall -Wextra
FFLAGS ?= -O3 -Wall -Wextra
LIBS = $(DC_LIB)/libdcspool.a -lm -lpthread -ldl

C = shallow.c scheme.c
FORTRAN = $(DC_INCLUDE)/dcspool.f90 $(DC_INCLUDE)/dcarrays.f90 scheme.f90 shallow.f90

all: $(OUT)/shallow $(OUT)/shallow-fortran

$(OUT)/shallow: $(C) scheme.h $(DC_LIB)/libdcspool.a
	$(MPICC) -std=c99 -ffp-contract=off $(CFLAGS) -I$(DC_INCLUDE) -o $@ $(C) $(LIBS)

$(OUT)/shallow-fortran: $(FORTRAN) $(DC_LIB)/libdcspool.a
	$(MPIFC) -ffp-contract=off $(FFLAGS) -J$(OUT) -o $@ $(FORTRAN) $(LIBS)

clean:
	rm -f $(OUT)/shallow $(OUT)/shallow-fortran $(OUT)/dcspool.mod $(OUT)/scheme.mod $(OUT)/dcarrays.mod

.PHONY: all clean
