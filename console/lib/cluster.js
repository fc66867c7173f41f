// Polls the cluster's status and the members' reports, and keeps the history for the charts.

import { get } from './api.js';
import { byName } from './format.js';
import { ratesBetween } from './rates.js';
import { useResource } from './resource.js';
import { useRef } from './ui.js';

export const POLL_MS = 2000;
/** For statistics and rankings, which query every member. */
export const USAGE_POLL_MS = 5000;
export const HISTORY_MS = 120_000;

const COLORS = ['#4f6bed', '#f0a030', '#1fae94', '#d9569b', '#8f62dd', '#7fb238', '#e2654a', '#35a7d9'];

export function useCluster(canMonitor) {
  const poll = (load) => useResource(() => (canMonitor ? load() : undefined), [canMonitor], { intervalMs: POLL_MS });
  const status = poll(() => get('admin/status'));
  const previous = useRef({ history: [] });
  const reports = poll(async () => (previous.current = await sample(previous.current)));
  const entries = reports.data?.nodes;
  const members = [...(status.data?.members ?? [])]
    .sort((a, b) => byName(a.name, b.name))
    .map((member) => ({
      ...member,
      ...entries?.find((entry) => entry.name === member.name),
      degraded: status.data.degraded?.find(({ name }) => name === member.name)?.cause,
    }));
  return {
    status,
    /** The members by name, each with its `version` and `report` if they are known, and in `degraded` the cause if it is. */
    members,
    history: reports.data?.history ?? [],
    colorOf: (name) => color(members.findIndex((member) => member.name === name)),
  };
}

async function sample(before) {
  const [{ nodes }, at] = [await get('admin/nodes'), Date.now()];
  const history = before.history.filter((point) => point.at > at - HISTORY_MS);
  if (before.nodes) history.push({ at, ...ratesBetween(before.nodes, nodes, (at - before.at) / 1000) });
  return { nodes, at, history };
}

function color(index) {
  if (index < 0) return '#8b95a7';
  // Steps of the golden angle keep neighbouring hues apart.
  return COLORS[index] ?? `oklch(${index % 2 ? 0.78 : 0.56} 0.12 ${index * 137.5})`;
}
