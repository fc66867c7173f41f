// Changes a bucket's levels, TTL and limits, and shows what the levels will guarantee.

import { bytes, count } from '../lib/format.js';
import { LEVELS, overlapOf, tolerated } from '../lib/levels.js';
import { updateBucket } from '../lib/objects.js';
import { useAction } from '../lib/resource.js';
import { html, submitting, useState } from '../lib/ui.js';
import { Failure, Notice, SelectField, TextField } from './basics.js';

const LIMITS = ['max_value', 'max_object', 'max_siblings', 'max_rate', 'max_bytes'];
const GUARANTEES = {
  everywhere: 'A read sees every write acknowledged at this W',
  in_region: "A read can miss another region's acknowledged writes",
  nowhere: 'A read can miss an acknowledged write',
};

/** Converts a field's text to its setting. An empty field restores the default. */
function parse(name, text) {
  if (!LIMITS.includes(name)) return text || undefined;
  // A node keeps these two if they are omitted.
  if (!text) return name === 'max_rate' || name === 'max_bytes' ? 0 : undefined;
  const [, digits, unit] = /^(\d+) *(?:([KMGT])iB)?$/.exec(text) ?? [];
  if (!digits) throw new Error(`${name} must be a whole number, or a size such as 64KiB.`);
  return digits * 1024 ** (' KMGT'.indexOf(unit ?? ' '));
}

export function SettingsForm({ settings, onReload, onClose }) {
  // An untouched field follows the bucket, and is not written.
  const [typed, setTyped] = useState({});
  const action = useAction();
  const stored = (name) => (LIMITS.includes(name) && settings.defaults.includes(name) ? '' : String(settings[name] ?? ''));
  const bind = (name) => ({ label: name, value: typed[name] ?? stored(name), onValue: (text) => setTyped((old) => ({ ...old, [name]: text })) });
  async function save() {
    const changes = Object.entries(typed).filter(([name, text]) => text.trim() !== stored(name));
    const update = () => updateBucket(settings, Object.fromEntries(changes.map(([name, text]) => [name, parse(name, text.trim())])));
    if (changes.length === 0 || (await action.run(update))) onClose();
    onReload();
  }

  const inherited = (name) => (name === 'max_siblings' ? settings[name] : bytes(settings[name]));
  const limit = (name) => html`<${TextField} placeholder=${settings.defaults.includes(name) ? inherited(name) : 'default'} ...${bind(name)} />`;
  const counts = Array.from({ length: settings.placement.total }, (_, index) => String(index + 1));
  const levels = LEVELS.filter((level) => ({ two: 2, three: 3 }[level] ?? 0) <= counts.length || [settings.r, settings.w].includes(level));
  return html`<form class="stack" aria-label="Change settings" onSubmit=${submitting(save)}>
    <div class="pairs">
      <${SelectField} options=${[...levels, ...counts]} ...${bind('r')} />
      ${settings.mode !== 'linearizable' && html`<${SelectField} options=${[...levels, 'any', ...counts]} ...${bind('w')} />`}
    </div>
    <${Guarantee} settings=${{ ...settings, r: bind('r').value, w: bind('w').value }} />
    <div class="pairs">
      <${TextField} placeholder="never" ...${bind('ttl')} />
      ${LIMITS.filter((name) => name !== 'max_bytes' || settings.role !== 'cache').map(limit)}
    </div>
    <p class="muted">The TTL, such as 90s, applies to new writes. Sizes are in bytes, KiB or MiB. An empty field means the default.</p>
    <${Failure} error=${action.error} />
    <div class="row">
      <button class="primary" aria-disabled=${action.isBusy}>Save settings</button>
      <button type="button" onClick=${onClose}>Cancel</button>
    </div>
  </form>`;
}

function Guarantee({ settings }) {
  const { r, w, mode, role, sloppy, placement } = settings;
  const replicas = Object.values(placement.replicas).filter(Boolean);
  if (role === 'cache') return html`<${Notice} title="A cache can return an old value at any level" />`;
  if (mode === 'linearizable') {
    const isWeak = ['one', 'local_one', '1'].includes(r);
    return html`<${Notice} tone=${isWeak ? 'warn' : 'good'} title=${GUARANTEES[isWeak ? 'nowhere' : 'everywhere']}>Every write needs a majority.<//>`;
  }
  const overlap = overlapOf(settings, replicas);
  const survives = (level) => (tolerated(level, replicas) ? `work with any ${count(tolerated(level, replicas), 'replica')} down` : 'can fail with one replica down');
  return html`<${Notice} tone=${overlap === 'everywhere' ? 'good' : 'warn'} title=${GUARANTEES[overlap]}>
    ${sloppy ? 'With sloppy quorums, fallback nodes count in place of replicas.' : `Of N = ${placement.total}, reads ${survives(r)}, and writes ${survives(w)}.`}
  <//>`;
}
