"""dcweb's pages as a user sees them. Run by browser.rs, in an empty directory."""

import os
import re
import signal
import subprocess
import time
import unittest
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

from harness import Browser, Cluster, run, start, start_dcweb, stop, until
from selenium.webdriver import ActionChains, Keys

MARKUP = "</script><img src=x onerror=alert(1)>&amp;"
# Two tiles of 4 x 4 cells. The first cell of the left one is land.
MASK = "P1 8 4 01111111" + "1" * 24
LEFT, RIGHT, LAND = (0.15, 0.3, 0.3, 0.6), (0.55, 0.3, 0.3, 0.6), (0.02, 0.04, 0.08, 0.16)
TWO_TILES = ["dcrun", "-q", "--local", "--oversubscribe", "-n", "2", "--split", "4x4", "--domain", "sea.pbm"]
WAIT_FOR_GO = "echo $$ >pid.$DC_SUBTASK.$DC_ATTEMPT; until [ -e go ]; do sleep 0.1; done"
MAP, SUBTASKS, REPORT = '[aria-label="Map"]', '[aria-label="Subtasks"]', '[aria-label="Report"]'
OUTPUT = '[aria-label="Output"]'
# In a tab that has been hidden for minutes, the page's own timers hardly fire.
HIDE_TAB = """
    Object.defineProperty(document, "hidden", {value: true});
    window.setTimeout = () => void (window.hasPaused = true);"""
PRINTED = r"\033[31mred\033[0m\n 10%%|# |\r100%%|##|\nouter 0\ninner\033[A\router 1\n\033[2K\033]0;title\007gone\r\033[Klast\n"
PHONE = {"width": 390, "height": 800, "deviceScaleFactor": 1, "mobile": False}
TOO_WIDE = "return [...document.querySelectorAll('html, .scroll')].filter((it) => it.scrollWidth > it.clientWidth)"

browser = Browser()


def setUpModule() -> None:
    stack = ExitStack()
    unittest.addModuleCleanup(stack.close)
    Path("sea.pbm").write_text(MASK)
    browser.start(stack)


class PageTest(unittest.TestCase):
    def setUp(self) -> None:
        self.stack = ExitStack()
        self.addCleanup(self.stack.close)

    def tearDown(self) -> None:
        self.assertEqual(browser.count("img, main script"), 0)
        self.assertEqual(browser.errors(), [])
        browser.driver.get("about:blank")


class OneMachine(PageTest):
    def test_a_killed_rank_recovers(self) -> None:
        dcrun = start(self.stack, *TWO_TILES, "--restarts=1", "--continue", "killed", "--keep", "sh", "-c", WAIT_FOR_GO)
        pid = int(until("the rank", Path("pid.1.1").read_text))
        browser.open(start_dcweb(self.stack, "killed")[1])
        browser.shows(MAP, "computing 2", "completed 0")
        busy, good = browser.color("busy"), browser.color("good")
        self.assertEqual([browser.colors("#map", *part) for part in (LEFT, RIGHT, LAND)], [[busy], [busy], [browser.color("land")]])
        self.assertNotIn(browser.color("bad"), browser.colors("#timeline"))

        os.kill(pid, signal.SIGKILL)
        browser.shows(MAP, "computing 2", "lost an attempt 1")
        ActionChains(browser.driver).move_to_element_with_offset(browser.find("#map"), 100, 0).perform()
        browser.shows("#tooltip", "Subtask 1", "computing", "Cells 16", "Attempt 2 (1 lost)")

        browser.driver.execute_script(HIDE_TAB)
        until("the hidden tab's pause", lambda: browser.driver.execute_script("return window.hasPaused"))
        Path("go").touch()
        self.assertEqual(dcrun.wait(60), 0)
        until("the end in the tab's title", lambda: browser.driver.title.startswith("completed"))
        browser.shows(MAP, "completed 2")
        self.assertEqual(browser.colors("#map", *LEFT), [good])
        solid, _hatching = browser.colors("#map", *RIGHT)
        self.assertEqual(solid, good)
        browser.shows(REPORT, "Restarts 1", "in 1 attempt")
        until("lost work in the timeline", lambda: browser.color("bad") in browser.colors("#timeline"))

    def test_the_export_opens_from_a_file(self) -> None:
        run(*TWO_TILES, "--continue", "exported", "--keep", "true", MARKUP)
        run("dcweb", "--export", "job.html", "exported")
        browser.open(Path("job.html").resolve().as_uri())
        browser.shows("main", MARKUP, "completed 2", "Wall time")
        self.assertEqual(browser.colors("#map", *LAND), [browser.color("land")])
        self.assertIn(browser.color("good"), browser.colors("#timeline"))

        browser.find("#map").send_keys(Keys.ARROW_RIGHT, Keys.ARROW_RIGHT)
        browser.shows("#inspector", "Subtask 1", "x 4–7, y 0–3")
        browser.click("Cells")
        browser.shows(f"{SUBTASKS} tbody tr", "1 completed", " 16 ")
        browser.click("Time per cell")
        browser.shows(MAP, "a cell (logarithmic)")
        self.assertNotEqual(browser.colors("#map", *LEFT), browser.colors("#map", *RIGHT))

        land = browser.color("land")
        browser.find("#theme").click()
        self.assertNotEqual(browser.color("land"), land)
        self.assertEqual(browser.colors("#map", *LAND), [browser.color("land")])

    def test_without_token_jobs_or_server(self) -> None:
        command = ["--token-file", "token"]
        dcweb, link = start_dcweb(self.stack, *command)
        browser.open(link.split("#")[0])
        browser.shows("main", "This page needs its link")
        browser.driver.get(link)
        browser.shows("main", "Waiting 0")
        self.assertNotIn("token", browser.driver.current_url)
        browser.driver.refresh()
        browser.find('[aria-label="Name or number"]').send_keys("no such job")
        browser.shows("main", "No job matches")
        first = browser.driver.current_window_handle
        browser.driver.switch_to.new_window("tab")
        browser.driver.get(link.split("#")[0])
        browser.shows("main", "Waiting 0")
        self.assertEqual(browser.driver.execute_script("return localStorage.getItem('dc-token /')"), None)
        browser.driver.close()
        browser.driver.switch_to.window(first)

        stop(dcweb)
        browser.shows("body", "disconnected", "dcweb does not answer")
        start_dcweb(self.stack, *command, "--listen", urlsplit(link).netloc)
        browser.shows("#connection", "live")
        self.assertEqual(browser.text("#banner"), "")


class InACluster(PageTest):
    cluster: Cluster
    link: str

    @classmethod
    def setUpClass(cls) -> None:
        stack = ExitStack()
        cls.addClassCleanup(stack.close)
        cls.cluster = Cluster(stack)
        cls.link = start_dcweb(stack)[1]
        os.symlink(os.environ["DCRUN"], "srun")

    def submit(self, *options: str, script: str = "exec sleep 600") -> str:
        job = run("dcbatch", "--parsable", *options, "--wrap", script)
        self.stack.callback(lambda: subprocess.run(["dccancel", job], stderr=subprocess.DEVNULL))
        return job

    def test_release_and_cancel_a_job_with_markup(self) -> None:
        job = self.submit("--hold", "-J", MARKUP, "-o", "markup.out", script=f"echo '{MARKUP}'; exec sleep 600")
        row = f'tr[data-key="{job}"]'
        browser.open(self.link)
        browser.shows(row, MARKUP, "held")
        browser.click(f"Release job {job}")
        browser.shows(row, "running")
        # Refreshing keeps the keyboard's focus.
        browser.find(f"{row} a").send_keys("")
        before = browser.text(row)
        until("a refresh", lambda: browser.text(row) != before)
        browser.driver.switch_to.active_element.send_keys(Keys.ENTER)
        browser.shows("h1", MARKUP)
        browser.shows("#output", MARKUP)

        browser.click(f"Cancel job {job}")
        browser.shows("dialog", MARKUP)
        browser.click("Close")
        browser.click(f"Cancel job {job}")
        self.assertIn("running", run("dcqueue"))
        browser.click("Cancel job")
        browser.shows(".title", "cancelled")
        browser.click("Usage")
        browser.shows('[aria-label="Usage"]', "Core time", "Saved by placement")

    def test_cancel_a_selection_and_rerun_one_of_it(self) -> None:
        first, spared, third = (self.submit("--hold", script="touch was-rerun") for _ in range(3))
        self.stack.callback(run, "dccancel", spared)
        browser.open(self.link)
        for count, job in enumerate((first, third), 1):
            browser.find(f'[aria-label="Select job {job}"]').click()
            browser.shows("main", f"Cancel {count} selected")
        browser.click("Cancel 2 selected")
        browser.click("Cancel 2 jobs")
        for job, state in ((first, "cancelled"), (third, "cancelled"), (spared, "held")):
            browser.shows(f'tr[data-key="{job}"]', state)
        browser.click(f"Rerun job {first}")
        browser.click("Rerun job")
        until("the rerun", Path("was-rerun").exists)

    def test_a_failed_script_shows_cause_steps_and_log(self) -> None:
        job = self.submit(script=f"echo Needle; seq 8000; dcrun -q -J part -n 1 true; printf '{PRINTED}'; exit 3")
        browser.open(self.link)
        browser.find(f'tr[data-key="{job}"] a').click()
        browser.shows('[aria-label="Cause"]', "The job failed", "exit status 3")
        browser.shows('[aria-label="Steps"]', "part completed")
        browser.shows("#output", "8000 red 100%|##| outer 1 last")
        self.assertEqual((browser.text("#output span[style*=ansi1]"), browser.count("#map")), ("red", 0))
        self.assertNotIn("Needle", browser.text("#output"))
        browser.find('[aria-label="Search the output"]').send_keys("needle")
        browser.find(".matches button mark").click()
        browser.shows("#output", "Needle 1 2 3")

    def test_a_rewritten_log_is_shown_anew(self) -> None:
        job = self.submit("-o", "run.out", "-e", "run.err", script="echo out; echo old >&2; exit 1")
        log = Path("run.err")
        browser.open(self.link)
        browser.find(f'tr[data-key="{job}"] a').click()
        browser.shows("#output", "old")
        log.write_text("new and longer\n")
        until("the new text alone", lambda: browser.text("#output") == "new and longer")
        Path("moved").write_text("x" * 10_000_000 + "end\n")
        os.utime("moved", (time.time() + 3600,) * 2)
        os.rename("moved", log)
        browser.shows(OUTPUT, "xxend", "another job may have written it")
        log.write_text("short\n")
        browser.find('[aria-label="Search the output"]').send_keys("u")
        browser.shows(f"{OUTPUT} .lead", "0 matching lines in", "run.err")

    def test_an_allocation_its_step_and_items_show_only_what_is_known(self) -> None:
        task = "echo $SLURM_JOB_ID >allocation; exit $((SLURM_PROCID == 1))"
        srun = subprocess.run(["./srun", "-n3", "-J", "long-name-" * 4, "sh", "-c", task])
        self.assertEqual(srun.returncode, 1)
        self.stack.callback(browser.driver.execute_cdp_cmd, "Emulation.clearDeviceMetricsOverride", {})
        browser.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", {**PHONE, "width": 1200})
        browser.open(self.link)
        job = Path("allocation").read_text().strip()
        browser.find(f'tr[data-key="{job}"] a').click()
        browser.shows("main", "Interactive allocation", "its command has failed", "Steps", "Most cores at a time 3")
        self.assertNotRegex(browser.text("main"), "trap|Working directory|script")
        self.assertEqual(browser.driver.execute_script(TOO_WIDE), [])
        browser.driver.execute_script(f"location.hash = '#/jobs?search={job}.0'")
        browser.find('[aria-label="Jobs"] tbody a').click()
        browser.shows('[aria-label="Tasks"]', "ended 2", "failed 1", "exit status is not recorded")
        self.assertEqual(browser.text('[aria-label="Request"]'), "Request Tasks 3")

        Path("items").write_text("1\n")
        run("dcrun", "-q", "-J", "answers", "-n", "1", "--items", "items", "cat")
        browser.click("Jobs")
        browser.click("answers")
        browser.shows("main", "Workers 1", "Answered 1")
        self.assertNotIn("Lost", browser.text(".stats"))

    def test_an_array_goes_by_its_indices_and_fits_a_phone(self) -> None:
        job = self.submit("-J", "a" * 60, "--array", "10-40:10", "--hold", script="echo of $DC_ARRAY_TASK_ID; [ $DC_ARRAY_TASK_ID != 20 ]")
        run("dccancel", f"{job}_10")
        run("dcctl", "release", job)
        self.stack.callback(browser.driver.execute_cdp_cmd, "Emulation.clearDeviceMetricsOverride", {})
        browser.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", PHONE)
        browser.open(self.link)
        browser.click("Name")
        until("the array's end", lambda: re.search("failed|cancelled", browser.text(f'tr[data-key="{job}"] .badge')))
        self.assertEqual(browser.driver.execute_script(TOO_WIDE), [])
        browser.find(f'tr[data-key="{job}"] a').click()
        browser.shows("#inspector", "Task 20", "exit status 1")
        browser.shows(".stats", "Tasks failed 1 1 cancelled")
        browser.shows("#output", "of 20")
        browser.click("Select task 30")
        browser.shows("#output", "of 30")
        self.assertEqual(browser.driver.execute_script(TOO_WIDE), [])

    def test_hold_and_requeue(self) -> None:
        first = self.submit(script="echo >>starts; exec sleep 600")
        second = self.submit("-d", f"afterok:{first}")
        browser.open(self.link)
        browser.shows(f'tr[data-key="{second}"]', f"waits for job {first}")
        browser.click(f"Hold job {second}")
        browser.shows(f'tr[data-key="{second}"]', "held")
        until("the first start", Path("starts").read_text)
        browser.click(f"Requeue job {first}")
        browser.click("Requeue job")
        until("the second start", lambda: Path("starts").read_text() == "\n\n")
        browser.shows(f'tr[data-key="{first}"]', "requeued once")
        browser.click("Waiting")
        until("the filter", lambda: browser.count("tbody tr") == 1)
        browser.shows("tbody", "held")

    def test_the_scheduler_restarts(self) -> None:
        job = self.submit(script="until [ -e back ]; do sleep 0.1; done")
        browser.open(self.link)
        browser.find(f'tr[data-key="{job}"] a').click()
        browser.shows(".title", "running", "Batch script")
        self.cluster.scheduler.kill()
        self.cluster.scheduler.wait()
        browser.shows("body", "out of date", "last known state", "running")
        self.cluster.start_scheduler()
        browser.shows("#connection", "live")
        Path("back").touch()
        browser.shows(".title", "completed")
        browser.shows(".stats", "Exit status 0")

    def test_nodes(self) -> None:
        start(self.stack, "dcrun", "-q", "-J", "pinned", "-w", "n2", "-n", "1", "sleep", "600")
        browser.open(self.link)
        browser.click("Nodes")
        browser.click("n2")
        browser.shows('[aria-label="Cores of n2"]', "NUMA domain 1", "pinned, subtask 0")
        browser.click("Drain n1")
        browser.find("dialog input").send_keys(MARKUP, Keys.ENTER)
        browser.shows('tr[data-key="n1"]', "drain", MARKUP)
        browser.click("Resume n1")
        browser.shows('tr[data-key="n1"]', "n1 up")
        browser.click("Add a node")
        browser.shows("dialog", "dcd join")

    def test_recurring_jobs(self) -> None:
        browser.open(self.link)
        browser.click("Recurring")
        browser.shows("main", "Nothing to show")
        Path("table").write_text("#DC -J leap\n0 3 29 2 * true\n")
        run("dccron", "table")
        browser.shows("main", "leap", "0 3 29 2 *")


if __name__ == "__main__":
    unittest.main()
