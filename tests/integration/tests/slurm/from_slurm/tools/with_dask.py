"""dask-jobqueue: workers as jobs, a worker that dies, one that reaches its time limit, scaling down."""

import os

from dask_jobqueue import SLURMCluster
from distributed import Client
from outcomes import queued, shown, until

with SLURMCluster(
    cores=1, memory="1GB", walltime="00:01:00", log_directory="logs", nanny=False,
    scheduler_options={"dashboard_address": "127.0.0.1:0"},
) as cluster, Client(cluster) as client:

    def workers() -> int:
        return len(client.nthreads())

    cluster.scale(2)
    client.wait_for_workers(2, timeout=120)
    ids = sorted(client.run(os.getenv, "SLURM_JOB_ID").values())
    total = client.submit(sum, client.map(abs, range(-9, 0))).result()
    logs = sorted(os.listdir("logs"))
    shown("success", total == 45 and ids == sorted(queued()) and f"dask-worker-{ids[0]}.err" in logs, (ids, logs))

    client.submit(os._exit, 3, workers=[min(client.nthreads())])
    until("the end of a worker's job", lambda: len(queued()) == 1)
    shown("failure", client.submit(abs, -2).result() == 2, workers())

    until("the time limit", lambda: not queued() and not workers())
    shown("time-out", True, None)

    cluster.scale(0)
    until("no jobs", lambda: not cluster.workers)
    cluster.scale(1)
    until("a new job", queued)
    cluster.scale(0)
    until("the cancel", lambda: not queued())
    shown("cancel", not workers(), workers())
