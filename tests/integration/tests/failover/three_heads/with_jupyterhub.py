"""Starts a hub at the given address and a notebook server, and prints what jupyterhub.rs waits for."""

import getpass
import json
import os
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

ADDRESS, USER, TOKEN = sys.argv[1], getpass.getuser(), "a-token-for-the-test"
LOG = Path("hub.log")
Path("jupyterhub_config.py").write_text(f"""
import batchspawner
from jupyterhub.proxy import Proxy

class NoProxy(Proxy):
    should_start = False
    async def add_route(self, *route): pass
    async def delete_route(self, route): pass
    async def get_all_routes(self): return {{}}

c.JupyterHub.proxy_class = NoProxy
c.JupyterHub.hub_ip = {ADDRESS!r}
c.JupyterHub.authenticator_class = "null"
c.JupyterHub.log_level = "DEBUG"
c.Authenticator.allowed_users = {{{USER!r}}}
c.JupyterHub.services = [{{"name": "test", "api_token": {TOKEN!r}}}]
c.JupyterHub.load_roles = [{{"name": "test", "services": ["test"], "scopes": ["admin:users", "admin:servers", "access:servers"]}}]
c.JupyterHub.spawner_class = "batchspawner.SlurmSpawner"
c.SlurmSpawner.exec_prefix = ""
c.SlurmSpawner.req_homedir = {os.getcwd()!r}
c.SlurmSpawner.req_runtime = "1:00:00"
c.Spawner.env_keep = ["PATH", "DC_CONFIG", "XDG_STATE_HOME", "JUPYTER_RUNTIME_DIR", "JUPYTER_CONFIG_DIR", "JUPYTER_DATA_DIR"]
c.Spawner.args = ["--allow-root"]
c.Spawner.ip = "0.0.0.0"
c.Spawner.poll_interval = 1
c.Spawner.start_timeout = c.Spawner.http_timeout = 200
""")


def request(url, method="GET"):
    asked = urllib.request.Request(url, method=method, headers={"Authorization": f"token {TOKEN}"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(asked, timeout=100) as answer:
        return json.loads(answer.read() or "null")


def api(path="", method="GET"):
    return request(f"http://{ADDRESS}:8081/hub/api/users/{USER}{path}", method)


def until(what, condition):
    limit = time.monotonic() + 200
    while not (found := condition()):
        assert time.monotonic() < limit and hub.poll() is None, f"waited in vain for {what}"
        time.sleep(0.2)
    return found


def logged(words):
    return LOG.read_text().count(words)


def jobs():
    return subprocess.run(["squeue", "-h", "-o", "%i %T %S"], capture_output=True, text=True).stdout


def assert_survived(what):
    """The hub has asked three more times, and the job and the server's process are the first ones."""
    until("the scheduler", jobs)
    polls = logged("Spawner querying job")
    until("three polls", lambda: logged("Spawner querying job") >= polls + 3 or not api()["servers"])
    assert api()["servers"][""]["ready"] and jobs() == job and request(status)["started"] == started
    print(f"survived the {what}", flush=True)


# The spawner takes HOME from the user database, and the test's key is not there.
os.environ.setdefault("XDG_STATE_HOME", os.path.expanduser("~/.local/state"))
for kind in "RUNTIME", "CONFIG", "DATA":
    os.environ[f"JUPYTER_{kind}_DIR"] = os.path.abspath("jupyter")
hub = subprocess.Popen(["jupyterhub"], stdout=LOG.open("w"), stderr=subprocess.STDOUT)
try:
    until("the hub", lambda: logged("JupyterHub is now running"))
    api("/server", "POST")
    until("the server", lambda: not api()["pending"])
    assert api()["servers"][""]["ready"]
    place = LOG.read_text().split("Notebook server job ")[1].split()[3]
    status = f"http://{place}/user/{USER}/api/status"
    job, started = jobs(), request(status)["started"]
    print("running", flush=True)

    until("the fail-over", Path("failed-over").exists)
    assert_survived("fail-over")

    until("the outage", Path("all-down").exists)
    errors = logged("Subprocess returned exitcode")
    until("a query that fails", lambda: logged("Subprocess returned exitcode") > errors)
    print("saw the outage", flush=True)
    assert_survived("outage")

    api("/server", "DELETE")
    until("the job's end", lambda: not api()["servers"] and not jobs())
    print("stopped")
except BaseException:
    for log in [LOG, *Path().glob("jupyterhub_slurmspawner_*.log")]:
        print(*log.read_text().splitlines()[-40:], sep="\n", file=sys.stderr)
    raise
finally:
    hub.kill()
    hub.wait()
