"""PSI/J: four processes on two nodes, a failure, a time-out, a cancel."""

from datetime import timedelta
from pathlib import Path

from outcomes import queued, shown, until
from psij import Job, JobAttributes, JobExecutor, JobSpec, JobState, ResourceSpecV1
from psij.executors.batch.slurm import SlurmExecutorConfig

config = SlurmExecutorConfig(work_directory=Path.cwd(), queue_polling_interval=1, initial_queue_polling_delay=1)
executor = JobExecutor.get_instance("slurm", config=config)


def submit(command: str, minutes: int = 5) -> Job:
    job = Job(JobSpec(
        executable="/bin/sh", arguments=["-c", command], launcher="srun", stdout_path=Path("out").absolute(),
        resources=ResourceSpecV1(node_count=2, processes_per_node=2),
        attributes=JobAttributes(duration=timedelta(minutes=minutes)),
    ))
    executor.submit(job)
    return job


status = submit("hostname").wait()
hosts = Path("out").read_text().split()
shown("success", status.state == JobState.COMPLETED and len(hosts) == 4 and len(set(hosts)) == 2, (status, hosts))

status = submit("exit 3").wait()
shown("failure", status.state == JobState.FAILED and status.exit_code == 3, status)

status = submit("sleep 600", minutes=1).wait()
shown("time-out", status.state == JobState.FAILED, status)

job = submit("sleep 600")
job.wait(target_states=[JobState.ACTIVE])
job.cancel()
status = job.wait()
until("the cancel", lambda: not queued())
shown("cancel", status.state == JobState.CANCELED, status)
