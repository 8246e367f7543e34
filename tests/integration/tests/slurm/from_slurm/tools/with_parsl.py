"""Parsl: a block of two nodes with workers, and its provider's view of blocks that fail, run too long or are cancelled."""

import socket

import parsl
from outcomes import queued, shown, until
from parsl.executors import HighThroughputExecutor
from parsl.jobs.states import JobState
from parsl.launchers import SrunLauncher
from parsl.providers import SlurmProvider


def provider(walltime: str) -> SlurmProvider:
    return SlurmProvider(nodes_per_block=2, exclusive=False, walltime=walltime, launcher=SrunLauncher())


@parsl.python_app
def host() -> str:
    import socket
    import time

    time.sleep(0.2)
    return socket.gethostname()


executor = HighThroughputExecutor(
    address=socket.gethostbyname(socket.gethostname()), max_workers_per_node=1, provider=provider("00:05:00")
)
with parsl.load(parsl.Config(executors=[executor])):
    until("workers on two nodes", lambda: len({future.result() for future in [host(), host()]}) == 2)
until("the block's end", lambda: not queued())
shown("success", True, None)

blocks = provider("00:01:00")
blocks.script_dir = "."


def end_of(job: str) -> JobState:
    until("the block's end", lambda: blocks.status([job])[0].terminal)
    return blocks.status([job])[0].state


state = end_of(blocks.submit("false", 1))
shown("failure", state == JobState.FAILED, state)

state = end_of(blocks.submit("sleep 600", 1))
shown("time-out", state == JobState.TIMEOUT, state)

job = blocks.submit("sleep 600", 1)
until("the block's start", lambda: blocks.status([job])[0].state == JobState.RUNNING)
is_cancelled = blocks.cancel([job]) == [True]
until("the cancel", lambda: not queued())
shown("cancel", is_cancelled and end_of(job) == JobState.CANCELLED, end_of(job))
