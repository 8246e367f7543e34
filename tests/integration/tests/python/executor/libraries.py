"""Libraries that take a pool give the same results with the executor as without."""

from __future__ import annotations

import importlib
import os
import shutil
from typing import Any

from dc import Executor

emcee, numpy, optimize = map(importlib.import_module, ("emcee", "numpy", "scipy.optimize"))
CALLER = os.getpid()


def log_probability(x: Any, data: Any) -> Any:
    return -0.5 * numpy.sum((x - data[:3]) ** 2), os.getpid()


def sample(pool: Any) -> Any:
    numpy.random.seed(1)
    sampler = emcee.EnsembleSampler(16, 3, log_probability, args=[numpy.arange(200_000.0)], pool=pool)
    sampler.run_mcmc(numpy.random.randn(16, 3), 50)
    assert (CALLER in sampler.get_blobs()) == (pool is None)
    return sampler.get_chain()


def minimum(workers: Any) -> Any:
    def cost(x: Any) -> Any:
        assert (os.getpid() == CALLER) == (workers is map)
        return optimize.rosen(x)

    arguments = {"seed": 1, "maxiter": 20, "updating": "deferred", "polish": False}
    return optimize.differential_evolution(cost, [(0, 2)] * 3, workers=workers, **arguments).x


assert shutil.which("dcrun") is None
with Executor() as executor:
    assert (sample(executor) == sample(None)).all()
    assert (minimum(executor.map) == minimum(map)).all()
