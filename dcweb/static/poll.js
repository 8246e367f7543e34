// The one loop that refreshes the page, so that answers are never shown out of order.

const INTERVAL_MS = 1000;
let isDue = false;
let wake = () => {};

export function refreshNow() {
  isDue = true;
  wake();
}

/** @param {() => Promise<void>} refresh @param {boolean} repeats If false, only `refreshNow` causes a refresh. */
export async function poll(refresh, repeats) {
  document.addEventListener("visibilitychange", refreshNow);
  for (;;) {
    isDue = false;
    await refresh();
    if (isDue) continue;
    let timer;
    await new Promise((resolve) => {
      wake = () => resolve(undefined);
      if (repeats && !document.hidden) timer = setTimeout(wake, INTERVAL_MS);
    });
    clearTimeout(timer);
  }
}
