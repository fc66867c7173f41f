// Adds a key, unless it has a value already.

import { useEdits } from '../lib/edits.js';
import { indexWarning } from '../lib/indexes.js';
import { PATCH_EXAMPLES, objectId, patch, sendObject } from '../lib/objects.js';
import { useAction } from '../lib/resource.js';
import { setParams } from '../lib/route.js';
import { html, useEffect, useState } from '../lib/ui.js';
import { Card, Failure, TextField } from './basics.js';
import { PatchEditor, ValueEditor, mayCreate } from './editor.js';

export function NewKey({ settings, onChange }) {
  const [key, setKey] = useState('');
  const [next, setNext] = useState();
  const action = useAction();
  const edit = useEdits(settings);
  // The editor closes first, so that leaving asks no question.
  useEffect(() => next && setParams({ ...next, add: '' }), [next]);
  const { bucket, mode } = settings;
  const isPatched = mode in PATCH_EXAMPLES;
  async function createByPatch(id, ...change) {
    const read = await sendObject('GET', id, {});
    if (read.siblings.length) throw new Error(`${key} exists. Open it to edit it, or use another name.`);
    await patch(id, read, ...change);
  }
  const onSave = (change, idempotencyKey) =>
    action.run(async () => {
      if (!key) throw new Error('Give the key a name.');
      const id = objectId(bucket, key);
      if (!(await mayCreate(await indexWarning(settings, change.value, [])))) return;
      await (isPatched ? createByPatch(id, change, idempotencyKey) : edit(id, null, () => change));
      setNext({ key });
      onChange();
    });
  return html`<${Card} title="Add a key">
    <${TextField} label="Name" readonly=${action.isBusy} value=${key} onValue=${setKey} />
    <${Failure} error=${action.error} />
    ${!next &&
    html`<${isPatched ? PatchEditor : ValueEditor} object=${{ siblings: [] }} name=${key} isBusy=${action.isBusy} ...${{ mode, onSave }} onCancel=${() => setNext({})} />`}
  <//>`;
}
