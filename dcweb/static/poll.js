// The one loop that refreshes the page, so that answers are never shown out of order.

let isDue = false;
let wake = () => {};

export function refreshNow() {
  isDue = true;
  wake();
}

/** @param {() => Promise<void>} refresh @param {() => number | null} pause In ms; null waits for `refreshNow`. */
export async function poll(refresh, pause) {
  document.addEventListener("visibilitychange", refreshNow);
  let worker, timer;
  for (;;) {
    isDue = false;
    await refresh();
    if (isDue) continue;
    await new Promise((resolve) => {
      wake = () => resolve(undefined);
      const ms = pause();
      if (ms === null) return;
      timer = setTimeout(wake, ms);
      if (!document.hidden) return;
      worker ??= Object.assign(new Worker("timer.js"), { onmessage: () => wake() });
      worker.postMessage(ms);
    });
    clearTimeout(timer);
  }
}
