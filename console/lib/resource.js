// Hooks that track the state of asynchronous work.

import { useEffect, useMemo, useRef, useState } from './ui.js';

const RETRY_MS = 2000;

/**
 * Calls `load` whenever `inputs` or `refreshOn` change, and again every `intervalMs` while the tab is visible. Returns
 * `data` and the time `at` which it arrived, the latest `error`, and `reload`. Only new `inputs` discard the previous
 * data. A failure is retried if it may pass.
 */
export function useResource(load, inputs, { intervalMs, refreshOn = [] } = {}) {
  const identity = useMemo(() => ({}), inputs);
  const [state, setState] = useState({});
  const [reloads, setReloads] = useState(0);
  useEffect(() => {
    let timer;
    let isCurrent = true;
    const poll = () => (document.hidden ? (timer = setTimeout(poll, RETRY_MS)) : run());
    async function run() {
      let result;
      try {
        result = { data: await load(), at: Date.now(), error: undefined };
      } catch (error) {
        result = { error };
      }
      if (!isCurrent) return;
      setState((before) => ({ ...(before.identity === identity && before), ...result, identity }));
      // Repeating a denied request would only fill the node's audit log, so it waits for another token.
      if (result.error?.isDenied) addEventListener('token', run, { once: true });
      else if (intervalMs) timer = setTimeout(poll, intervalMs);
      else if (result.error?.isTransient) timer = setTimeout(poll, RETRY_MS);
    }
    run();
    return () => {
      isCurrent = false;
      clearTimeout(timer);
      removeEventListener('token', run);
    };
  }, [identity, reloads, ...refreshOn]);
  return { ...(state.identity === identity && state), reload: () => setReloads((count) => count + 1) };
}

/** Runs one user action at a time. `run` resolves to false if the action throws or does so itself. */
export function useAction() {
  const [state, setState] = useState({});
  const isRunning = useRef(false);
  async function run(action) {
    if (isRunning.current) return false;
    isRunning.current = true;
    setState({ isBusy: true });
    try {
      const result = await action();
      setState({});
      return result !== false;
    } catch (error) {
      setState({ error });
      return false;
    } finally {
      isRunning.current = false;
    }
  }
  return { ...state, run };
}
