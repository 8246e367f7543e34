"""The jobs that run through each event, and the checks that none of their work is lost."""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager

from machines import Machine, check, wait_until


class Job:
    """A batch script that the scheduler has acknowledged. It has a directory of its own in its user's home."""

    def __init__(self, head: Machine, user: str, options: str, script: str) -> None:
        self._head = head
        if "-o" not in options.split():
            options += " -o out --open-mode append"
        submit = f"""cd $(mktemp -d ~/job.XXXX); touch finish log out; sync . finish log out; pwd
            dcbatch --parsable {options} --wrap {shlex.quote(script)}"""
        # setpriv saves the time of a login.
        as_user = f"setpriv --reuid {user} --regid {user} --init-groups --reset-env"
        self.directory, self.number = head.run(f"{as_user} sh -ec {shlex.quote(submit)}").splitlines()

    def read(self, name: str) -> str:
        return self._head.run(f"cat {self.directory}/{name}")

    def state(self) -> str:
        return self._head.run(f"dcacct -nPX -j {self.number} -o state")

    def has_ended(self) -> bool:
        return self.number not in self._head.run("dcqueue -h -o id").split()

    def check(self, holds: bool, complaint: str) -> None:
        if not holds:
            check(False, f"job {self.number} in {self.directory} ({self.state()}) {complaint}\n{self.read('out')}")

    def wait_for_output(self, text: str) -> None:
        wait_until(f"job {self.number} prints {text!r}", lambda: text in self.read("out") or self.has_ended())
        self.check(text in self.read("out"), f"has not printed {text!r}")

    def wait_for_end(self, state: str = "completed") -> None:
        wait_until(f"job {self.number} ends", self.has_ended)
        wait_until(f"job {self.number} is accounted for", lambda: self.state() not in ["", "pending", "running"])
        self.check(self.state() == state, f"has not ended as {state}")

    def tell_to_finish(self) -> None:
        self._head.run(f"echo yes >{self.directory}/finish")

    def cancel(self) -> None:
        self._head.run(f"dccancel {self.number}")


class MpiJob(Job):
    """Two ranks of counter.c. A second step shows that the script can still start one after the event."""

    def __init__(self, head: Machine, user: str, options: str, rank_megabytes: int = 1) -> None:
        script = f"dcrun -n 2 --continue spool --merge concat:result counter {rank_megabytes} && srun true"
        super().__init__(head, user, f"-n 2 {options}", script)

    def _events(self) -> list[tuple[str, int]]:
        lines = [line.split() for line in self.read("log").splitlines()]
        return [(event, int(step)) for event, step in lines]

    def _saved_step(self) -> int:
        return max((step for _, step in self._events()), default=0)

    def wait_for_checkpoints(self) -> None:
        wanted = self._saved_step() + 2
        wait_until(f"job {self.number} saves step {wanted}", lambda: self._saved_step() >= wanted or self.has_ended())
        self.check(self._saved_step() >= wanted, "has ended early")

    def check_work(self, may_restart: bool) -> None:
        saved = 0
        starts = 0
        for event, step in self._events():
            if event == "start":
                starts += 1
                self.check(step >= saved, f"went on from step {step}, although it had saved step {saved}")
            else:
                saved = step
        self.check(may_restart or starts == 1, f"has started {starts} times")
        # At each step rank 0 adds the step's number, and rank 1 twice that.
        total = 3 * sum(range(saved + 1))
        result = self.read("result")
        self.check(result == f"0 {saved} {total}\n1 {saved} {total}", f"has the result {result!r} after {saved} steps")


@contextmanager
def nothing_is_lost(head: Machine, running: list[MpiJob], restarting: list[MpiJob]) -> Iterator[None]:
    """Surrounds an event. The `running` jobs must keep their processes, and the `restarting` ones their checkpoints.

    One more job has ended just before the event, and another has just been acknowledged.
    """
    jobs = running + restarting
    for job in jobs:
        job.wait_for_checkpoints()
    ended = Job(head, "bob", "-w n1 --mem 100M", "dcrun -n 1 --result stdout --merge concat:result echo kept && echo ran >>log")
    ended.wait_for_end()
    held = Job(head, "bob", "--hold --mem 100M", "echo ran >>log")

    yield

    for job in jobs:
        job.wait_for_checkpoints()
        job.tell_to_finish()
    head.run(f"dcctl release {held.number}")
    for job in jobs:
        job.wait_for_end()
        job.check_work(may_restart=job in restarting)
    for script in [ended, held]:
        script.wait_for_end()
        script.check(script.read("log") == "ran", "has not run exactly once")
    ended.check(ended.read("result") == "kept", "has lost its result")
