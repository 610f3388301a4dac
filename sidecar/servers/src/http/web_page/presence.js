// Decides when the page holds connections to the node.
//
// A hidden tab goes on for a while, so that it sees what its user does in a terminal. It gives way
// at once to another tab of the same node, because a browser has only six connections to a host.

const HIDDEN_MAX_MS = 300_000;

/** Calls `resume` now and whenever the page returns after a call of `pause`. */
export function whileLookedAt(resume, pause) {
  const tabs = new BroadcastChannel("tidings");
  let isActive = false;
  let timer;
  const stop = () => {
    if (!isActive || !document.hidden) return;
    isActive = false;
    pause();
  };
  const check = () => {
    clearTimeout(timer);
    if (document.hidden) {
      timer = setTimeout(stop, HIDDEN_MAX_MS);
      return;
    }
    tabs.postMessage("visible");
    if (!isActive) resume();
    isActive = true;
  };
  tabs.addEventListener("message", stop);
  document.addEventListener("visibilitychange", check);
  check();
}
