// Small building blocks that all pages use.

import { sentence } from '../lib/format.js';
import { html } from '../lib/ui.js';

const TONES = { ok: 'good', up: 'good', degraded: 'warn', syncing: 'warn', suspect: 'warn' };

export const Pill = ({ tone = '', children }) => html`<span class="pill ${tone}">${children}</span>`;

/** The state of a node or of the cluster. */
export const State = ({ name }) => html`<${Pill} tone=${TONES[name] ?? 'bad'}>${name.replaceAll('_', ' ')}<//>`;

/** Marks a degraded node, with the cause. */
export const Degraded = ({ cause }) => html`<${Pill} tone="warn">degraded: ${cause.replaceAll('_', ' ')}<//>`;

export const NodeName = ({ name, cluster }) =>
  html`<span class="node-name"><i class="swatch" style=${{ background: cluster.colorOf(name) }} />${name}</span>`;

export const Card = ({ title, aside, cardRef, children }) =>
  html`<section class="card" ref=${cardRef}>
    <header><h2>${title}</h2>${aside && html`<div class="row muted">${aside}</div>`}</header>
    ${children}
  </section>`;

export const Empty = ({ title, children }) => html`<div class="empty"><b>${title}</b><p>${children}</p></div>`;

export const Notice = ({ tone = '', title, children }) =>
  html`<div class="notice ${tone}" role=${tone === 'bad' ? 'alert' : 'status'}><b>${title}</b><div>${children}</div></div>`;

export const Facts = ({ facts }) =>
  html`<dl class="facts">${facts.map(([name, fact]) => fact && html`<div><dt>${name}</dt><dd>${fact}</dd></div>`)}</dl>`;

/** A table with a name and then figures in each row. If it is too wide it scrolls, also by keyboard. */
export function Table({ label, head, rows }) {
  const row = ([first, ...rest]) => html`<tr><th scope="row">${first}</th>${rest.map((cell) => html`<td>${cell}</td>`)}</tr>`;
  return html`<div class="figures" role="group" aria-label=${label} tabindex="0">
    <table>
      <thead><tr>${head.map((title) => html`<th scope="col">${title}</th>`)}</tr></thead>
      <tbody>${rows.map(row)}</tbody>
    </table>
  </div>`;
}

export const Field = ({ label, children }) => html`<label class="field"><span>${label}</span>${children}</label>`;

export const TextField = ({ label, onValue, ...rest }) =>
  html`<${Field} label=${label}>
    <input spellcheck=${false} autocomplete="off" onInput=${(event) => onValue(event.target.value)} ...${rest} />
  <//>`;

export const SelectField = ({ label, options, value, onValue }) =>
  html`<${Field} label=${label}>
    <select value=${value} onChange=${(event) => onValue(event.target.value)}>
      ${[...new Set([...options, value])].map((option) => html`<option value=${option}>${option}</option>`)}
    </select>
  <//>`;

export const Checkbox = ({ label, checked, onValue }) =>
  html`<label class="row">
    <input type="checkbox" checked=${checked} onChange=${(event) => onValue(event.target.checked)} />${label}
  </label>`;

/** A failed request, and whether it may have changed anything. */
export function Failure({ error }) {
  if (!error) return null;
  const { title = 'Error', outcome, wasRefused, replicas = [] } = error.problem ?? {};
  const doubt = wasRefused ? ' only if the browser sent this request twice, as it may when a connection breaks' : ': some replicas may have applied the write';
  return html`<${Notice} tone="bad" title=${title}>
    <p>${error.message}</p>
    ${outcome === 'unknown' && html`<p>The outcome is unknown${doubt}.</p>`}
    ${replicas.length > 0 && html`<p>${replicas.map(({ node, state }) => `${node}: ${state}`).join(' · ')}</p>`}
  <//>`;
}

/** Renders a resource's data with the function given as its child, or else the reason that there is none. */
export function Loaded({ resource: { data, error }, children }) {
  // The frame reports a node that stopped responding, so its last data can stay.
  if (data !== undefined && (!error || error.status === 0)) return children(data);
  return error ? html`<${Failure} error=${error} />` : html`<p class="empty" aria-busy="true">Loading…</p>`;
}

/** Explains why this admin port does not pass requests to the client API. */
export const NoData = ({ access }) =>
  html`<${Notice} tone="warn" title="Data is not available on this address">${sentence(access.data_refusal)}<//>`;
