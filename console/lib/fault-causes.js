// Finds the health warnings that an injected fault causes.

import { get } from './api.js';
import { POLL_MS } from './cluster.js';
import { useResource } from './resource.js';

/** Warnings that follow from members being down. */
const CONSEQUENCES = ['too_few_live', 'no_majority', 'change_waits', 'waits_for_a_word'];
/** A shorter delay does not make a member seem down. */
const SILENCING_DELAY_MS = 1000;

/** Returns a test of whether a fault causes a warning, or `undefined` while the members' faults are loading. */
export function useFaultCauses(self, members, warnings, hasRelay) {
  const down = members.filter(({ state }) => state === 'down').map(({ name }) => name);
  // A node names this command if it runs in one process with a member that `quorate fault kill` stopped.
  const killed = down.filter((name) => warnings.some(({ command }) => command === `quorate fault heal ${name}`));
  // A member that is cut off sends no report, but its admin port still responds.
  const asked = hasRelay ? down.filter((name) => !killed.includes(name)) : [];
  const ask = (name) => get('admin/faults', {}, name).catch((error) => (error.isDenied ? Promise.reject(error) : {}));
  const relayed = useResource(() => Promise.all(asked.map(ask)), [asked.join()], { intervalMs: POLL_MS });
  if (asked.length && !relayed.data && !relayed.error) return undefined;

  const reportOf = (node) => members.find(({ name }) => name === node)?.report;
  const faultsOf = (node) => (relayed.data?.[asked.indexOf(node)] ?? reportOf(node))?.faults ?? [];
  const towards = (from, to) => faultsOf(from).filter(({ kind, peer }) => kind === 'pause' || peer === to);
  const between = (a, b) => [...towards(a, b), ...towards(b, a)];
  const isCut = (a, b) => killed.includes(b) || between(a, b).some(({ kind, ms }) => kind !== 'slow' || ms >= SILENCING_DELAY_MS);
  return ({ code, text, reporters }) => {
    const [subject] = text.split(' ');
    const holds = (check) => [...reporters].every(check);
    if (code === 'member_down') return holds((reporter) => isCut(reporter, subject));
    if (code === 'member_degraded') {
      const isFaulty = reportOf(subject)?.warnings.some((warning) => warning.code === 'faults');
      return isFaulty || holds((reporter) => between(reporter, subject).length > 0);
    }
    return CONSEQUENCES.includes(code) && down.length > 0 && down.every((name) => isCut(self, name));
  };
}
