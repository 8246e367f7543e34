// A worker that answers after the given time. Browsers slow the timers of a hidden page to one a minute, but not these.

let timer;
onmessage = ({ data }) => {
  clearTimeout(timer);
  timer = setTimeout(() => postMessage(null), data);
};
