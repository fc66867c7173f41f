// The cluster at a glance: totals, warnings, live charts and nodes.

import { bytes, count, latency, number, percent } from '../lib/format.js';
import { sum } from '../lib/rates.js';
import { link } from '../lib/route.js';
import { html } from '../lib/ui.js';
import { Archives } from '../parts/archives.js';
import { Empty, Loaded } from '../parts/basics.js';
import { Chart } from '../parts/chart.js';
import { Candidates, Nodes } from '../parts/nodes.js';
import { Warnings } from '../parts/warnings.js';

const pair = (reads, writes) => [
  { field: reads, label: 'Reads', tone: 'first' },
  { field: writes, label: 'Writes', tone: 'second' },
];
const single = (field, label) => [{ field, label, tone: 'third' }];

const CHARTS = [
  { title: 'Requests per second', series: pair('reads', 'writes'), format: number, minTop: 10 },
  { title: 'Latency, p99', series: pair('readP99', 'writeP99'), format: latency, minTop: 0.001 },
  { title: 'Errors per second', series: pair('failedReads', 'failedWrites'), format: number },
  { title: 'Pending hints', series: single('hints', 'Keys'), format: number, minTop: 10 },
  { title: 'Read repairs per second', series: single('repairs', 'Replicas'), format: number },
];
const STALENESS = { title: 'Stale reads', series: single('staleShare', 'Share'), format: percent, minTop: 0.01 };

export function OverviewPage({ cluster, access }) {
  const { members, history } = cluster;
  const reports = members.map((member) => member.report).filter(Boolean);
  return html`<${Loaded} resource=${cluster.status}>
    ${(status) => html`
      <${Summary} status=${status} members=${members} reports=${reports} />
      <${Warnings} status=${status} members=${members} hasRelay=${!access.relay_refusal} />
      <${Candidates} />
      ${members.length > 0 &&
      html`<div class="charts">
        ${CHARTS.map((chart) => html`<${Chart} history=${history} ...${chart} />`)}
        <${Chart} history=${history} note=${samplingNote(reports, history)} ...${STALENESS} />
      </div>`}
      <${Nodes} cluster=${cluster} />
      <${Archives} archives=${status.archives} />
    `}
  <//>`;
}

/** Explains why the chart of stale reads is blank, if it is. */
function samplingNote(reports, history) {
  if (!reports.length || history.some((point) => point.staleShare !== null)) return undefined;
  const share = Math.max(...reports.map((report) => report.staleness_sample));
  const cause = share
    ? `No samples yet. Nodes check ${percent(share)} of weak reads, such as R = 1, and no cache hits.`
    : 'Sampling is off.';
  return html`${cause} ${share < 1 &&
    html`${share ? 'For more, raise' : 'To turn it on, set'} <code>node.staleness.sample</code> or
      run <code>quorate dev --staleness-sample 100%</code>.`}`;
}

function Summary({ status, members, reports }) {
  if (!members.length) {
    return html`<div class="card">
      <${Empty} title="${status.node} is not in a cluster yet">Nodes and charts appear when it has joined one.<//>
    </div>`;
  }
  const down = members.filter((member) => member.state === 'down').length;
  const degraded = members.filter((member) => member.degraded).length;
  const health = down ? 'bad' : degraded ? 'warn' : '';
  const distinct = (select) => new Set(members.map(select).filter(Boolean));
  const versions = [...distinct((member) => member.version)].sort();
  const isChanging = status.change && !status.change.complete;
  const places = [count(distinct((m) => m.region).size, 'region'), count(distinct((m) => `${m.region}/${m.zone}`).size, 'zone')];
  const stat = (label, value, detail, tone = '') =>
    html`<div class="card stat"><dt>${label}</dt><dd class="figure ${tone}">${value}</dd><dd>${detail}</dd></div>`;
  return html`<h1 class="hidden">Overview</h1>
    <dl class="stats">
      ${stat('Nodes up', `${members.length - down} of ${members.length}`, degraded ? `${degraded} degraded` : places.join(', '), health)}
      ${stat('Data stored', bytes(sum(reports, (report) => report.data_bytes)), `on ${count(reports.length, 'node')}`)}
      ${stat('Layout', `v${status.layout}`, isChanging ? html`<a href=${link('ring')}>Change in progress</a>` : 'No change in progress')}
      ${stat('Software', versions.join(', ') || status.version, versions.length > 1 ? 'Mixed versions' : 'One version')}
    </dl>`;
}
