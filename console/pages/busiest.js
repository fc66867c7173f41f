// The keys, groups, buckets and clients with the most requests or bytes in the last minute.

import { get } from '../lib/api.js';
import { USAGE_POLL_MS } from '../lib/cluster.js';
import { bytes, count, names, number, percent, printable } from '../lib/format.js';
import { escapeBytes } from '../lib/objects.js';
import { useResource } from '../lib/resource.js';
import { canSee } from '../lib/rights.js';
import { link, setParams } from '../lib/route.js';
import { html, submitting, useTyped } from '../lib/ui.js';
import { Card, Empty, Loaded, Notice, SelectField, Table, TextField } from '../parts/basics.js';

const muted = (text) => html`<div class="muted">${text}</div>`;

function keyName({ bucket, key, key_b64 }, selection) {
  if (key_b64 === undefined) return [muted('Hidden: needs the read right'), muted(bucket)];
  const label = html`<code>${printable(key ?? escapeBytes(key_b64))}</code>`;
  return [html`<a href=${link('data', { bucket, ...selection })}>${label}</a>`, muted(bucket)];
}

const LISTS = [
  ['Key', (entry) => keyName(entry, entry.key ? { key: entry.key } : { key_b64: entry.key_b64 })],
  ['Group', (entry) => keyName(entry, { group: entry.key })],
  ['Bucket', ({ bucket }, by) => (bucket === '(others)' ? 'Other buckets' : html`<a href=${link('busiest', { bucket, by })}>${bucket}</a>`)],
  ['Client', ({ token, address }) => [address ?? 'Embedding program', token && muted(html`token <code>${printable(token)}</code>`)]],
];

export function BusiestPage({ params, access: { can } }) {
  const { bucket = '' } = params;
  const by = params.by === 'bytes' ? 'bytes' : 'requests';
  const hot = useResource(() => get('v1/hot', { bucket, top: 20 }), [bucket], { intervalMs: USAGE_POLL_MS });
  const [typed, setTyped] = useTyped(bucket);
  const seesAll = can('monitor') || canSee(can, '*');
  const isHidden = !seesAll && !canSee(can, bucket);
  const view = isHidden ? undefined : hot.data;

  function ranking([noun, show]) {
    const entries = view[`by_${by}`][`${noun.toLowerCase()}s`];
    const share = (entry) => percent(Math.min(1, entry[by] / (view[by] || 1)));
    const rows = entries.map((entry) => [show(entry, by), number(entry.requests), bytes(entry.bytes), share(entry)]);
    const reason = { Group: 'Only buckets with group_by have groups.', Client: can('monitor') ? undefined : 'Clients need the monitor right.' }[noun];
    return html`<${Card} title="${noun}s" aside=${noun !== 'Bucket' && 'Estimated from a sample'}>
      ${rows.length ? html`<${Table} label="${noun}s" head=${[noun, 'Requests', 'Bytes', 'Share']} rows=${rows} />` : muted(reason ?? 'None.')}
    <//>`;
  }
  const rankings = () => html`
    ${view.incomplete.length > 0 && html`<${Notice} tone="warn" title="Requests are missing">No report from ${names(view.incomplete)}.<//>`}
    ${view.requests > 0
      ? html`<div class="rankings">${LISTS.map(ranking)}</div>`
      : html`<div class="card"><${Empty} title="No requests in the last minute">${!seesAll && !bucket && 'Other buckets need the monitor right.'}<//></div>`}
  `;
  return html`<h1 class="hidden">Busiest</h1>
    <${Card} title=${bucket || (seesAll ? 'All buckets' : "This token's buckets")} aside=${view && `${count(view.requests, 'request')} with ${bytes(view.bytes)} in ${view.seconds} s`}>
      <form class="fields filter" onSubmit=${submitting(() => setParams({ bucket: typed.trim() }))}>
        <${SelectField} label="Rank by" options=${['requests', 'bytes']} value=${by} onValue=${(value) => setParams({ by: value })} />
        <${TextField} label="Bucket name" value=${typed} onValue=${setTyped} /><button>Filter</button>
      </form>
      ${bucket && html`<a href=${link('busiest', { by })}>Show all buckets</a>`}
    <//>
    ${isHidden
      ? html`<${Notice} tone="warn" title="This token has no right on ${bucket ? `bucket ${bucket}` : 'any bucket'}">It needs one, or the monitor right.<//>`
      : html`<${Loaded} resource=${hot}>${rankings}<//>`}`;
}
