"""submitit: tasks on two nodes, an array, a failure, a time-out, a checkpoint with a requeue, a cancel."""

import socket
import time
from pathlib import Path

import submitit
from outcomes import queued, shown, until


def executor(**parameters: object) -> submitit.AutoExecutor:
    made = submitit.AutoExecutor(folder="logs")
    assert made.cluster == "slurm"
    made.update_parameters(**{"timeout_min": 5, "slurm_mem": "300M", **parameters})
    return made


def place() -> tuple[int, int, str]:
    job = submitit.JobEnvironment()
    return job.global_rank, job.num_tasks, socket.gethostname()


def hang(name: str) -> None:
    Path(name).touch()
    time.sleep(600)


class Resumable:
    def __call__(self, is_resumed: bool = False) -> str:
        if not is_resumed:
            time.sleep(600)
        return "resumed"

    def checkpoint(self, is_resumed: bool = False) -> submitit.helpers.DelayedSubmission:
        return submitit.helpers.DelayedSubmission(self, True)


def error_of(job: submitit.Job) -> str:
    until("the job's end", lambda: job.done(force_check=True))
    return str(job.exception())


places = executor(nodes=2, tasks_per_node=1).submit(place).results()
squares = [job.result() for job in executor().map_array(pow, [2, 3], [2, 2])]
is_spread = [rank[:2] for rank in places] == [(0, 2), (1, 2)] and places[0][2] != places[1][2]
shown("success", is_spread and squares == [4, 9], (places, squares))

job = executor().submit(divmod, 1, 0)
error = error_of(job)
until("its state", lambda: job.get_info(mode="force")["State"] == "FAILED")
shown("failure", "ZeroDivisionError" in error, error)

# The warning comes 20 seconds after the start. A job without a checkpoint gives up; one with it requeues itself.
short = executor(timeout_min=1, slurm_signal_delay_s=40)
plain, resumable = short.submit(hang, "plain"), short.map_array(Resumable(), [False])[0]
error = error_of(plain)
shown("time-out", "timed-out" in error and resumable.result() == "resumed", error)

job = executor().submit(hang, "runs")
until("the job's start", Path("runs").exists)
job.cancel()
until("the job's end", lambda: not queued())
state = job.get_info(mode="force")["State"]
shown("cancel", state.startswith("CANCELLED"), state)
