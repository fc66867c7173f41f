// The members by region and zone, with their health, disk use and version, and the nodes that wait to join.

import { get } from '../lib/api.js';
import { POLL_MS } from '../lib/cluster.js';
import { byName, bytes, count, duration, percent } from '../lib/format.js';
import { useResource } from '../lib/resource.js';
import { link } from '../lib/route.js';
import { html } from '../lib/ui.js';
import { Card, Degraded, NodeName, State } from './basics.js';

/** Returns `[value, members]` for each value of a field, in order. */
function groupBy(members, field) {
  const values = [...new Set(members.map((member) => member[field]))].sort(byName);
  return values.map((value) => [value, members.filter((member) => member[field] === value)]);
}

export function Nodes({ cluster }) {
  const zone = ([name, members]) =>
    html`<div class="zone" style=${{ flexGrow: members.length, flexBasis: `${members.length * 13}rem` }}>
      <h3>Zone ${name}</h3>
      <ul>${members.map((member) => html`<${Node} key=${member.id} member=${member} cluster=${cluster} />`)}</ul>
    </div>`;
  return groupBy(cluster.members, 'region').map(([region, members]) => {
    const up = members.filter((member) => member.state !== 'down').length;
    return html`<${Card} title="Region ${region}" aside="${up} of ${count(members.length, 'node')} up">
      <div class="zones">${groupBy(members, 'zone').map(zone)}</div>
    <//>`;
  });
}

export function Candidates() {
  const { candidates = [] } = useResource(() => get('admin/layout'), [], { intervalMs: POLL_MS }).data ?? {};
  if (!candidates.length) return null;
  const item = ({ name, region, zone, peer_address }) =>
    html`<li>
      <div><b>${name} waits to join</b><p class="muted">${region} / ${zone} · ${peer_address}</p></div>
      <div class="remedy"><span class="muted">Run</span><code>quorate layout plan --add ${name}</code></div>
    </li>`;
  return html`<${Card} title="New nodes" aside="They join by themselves only with auto_join">
    <ul class="warnings" tabindex="0" aria-label="New nodes">${candidates.map(item)}</ul>
  <//>`;
}

function Node({ member, cluster }) {
  const { name, state, since, version, report, degraded } = member;
  const used = report?.disk_size_bytes ? 1 - report.disk_free_bytes / report.disk_size_bytes : null;
  const absence = state === 'down' && since ? `Down for ${duration(cluster.status.at - new Date(since))}` : 'No report';
  return html`<li class="node ${degraded ? 'degraded' : state}" aria-label=${name}>
    <div class="row spread">
      <a href=${link('ring', { node: name })}><${NodeName} name=${name} cluster=${cluster} /></a>
      ${degraded ? html`<${Degraded} cause=${degraded} />` : html`<${State} name=${state} />`}
    </div>
    <div class="row spread muted"><span>${member.addresses.client}</span><span>${version && `v${version}`}</span></div>
    <progress class=${used > 0.9 ? 'bad' : 'quiet'} value=${used ?? 0} aria-label="Disk use" />
    <div class="row spread muted">
      ${!report && absence}
      ${report && html`<span>${used === null ? 'In memory' : `${bytes(report.data_bytes)} data`}</span>`}
      ${used !== null && html`<span title="${bytes(report.disk_free_bytes)} free">disk ${percent(used)}</span>`}
    </div>
  </li>`;
}
