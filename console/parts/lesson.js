// A guided experiment: cause a stale read, and watch a hint or read repair fix it.

import { names } from '../lib/format.js';
import { html } from '../lib/ui.js';
import { Card } from './basics.js';

/** `healthy` coordinates the writes, and `victim` is the replica that misses one. */
function stepsFor(lab, healthy, victim) {
  const choice = (label, run) => ({ label, run });
  return [
    {
      text: 'Store a first value on every replica.',
      choices: [choice('Write “apple” with W = all', () => lab.write({ via: healthy, w: 'all', value: 'apple' }))],
    },
    {
      text: `Partition the network, so that ${victim} reaches no other node.`,
      choices: [choice(`Cut off ${victim}`, () => lab.cut(victim))],
    },
    {
      needsCut: true,
      text: `Write again. The quorum does not need ${victim}, and ${healthy} keeps a hint for it.`,
      choices: [choice('Write “banana” with W = quorum', () => lab.write({ via: healthy, w: 'quorum', value: 'banana' }))],
    },
    {
      needsCut: true,
      text: `Ask only ${victim}. R + W is not above N, so the read can miss the write.`,
      choices: [choice(`Read from ${victim} with R = 1`, () => lab.read({ via: victim, r: '1', repairs: false }))],
    },
    {
      text: `Heal the network, and watch the copy on ${victim} catch up in one of two ways.`,
      choices: [
        choice('Heal, and let the hint arrive', () => lab.heal(victim)),
        choice('Heal, and use read repair', () => lab.healAndRepair(victim, healthy)),
      ],
    },
  ];
}

export function Lesson({ lab, owners, connectedTo }) {
  const { lesson, copies, request: { bucket, key } } = lab;
  const done = lesson.bucket === bucket && lesson.key === key ? lesson.done : 0;
  const setDone = (count) => lab.saveLesson(count ? { bucket, key, done: count, at: Date.now() } : {});
  const victim = owners.findLast((name) => name !== connectedTo);
  const steps = stepsFor(lab, owners.find((name) => name !== victim), victim);
  const button = ({ label, run }, index) =>
    html`<button class=${index ? '' : 'primary'} aria-disabled=${lab.isBusy} onClick=${async () => (await run()) && setDone(done + 1)}>
      ${label}
    </button>`;
  const step = ({ text }, index) => html`<li class=${index < done ? 'done' : ''} aria-current=${index === done && 'step'}>${text}</li>`;
  const faulty = copies.data.filter(({ faults, diskFault }) => faults?.length || diskFault).map(({ node }) => node);
  const hasNoFault = copies.data.find(({ node }) => node === victim).faults?.length === 0;
  const isHealed = steps[done]?.needsCut && copies.at > lesson.at && hasNoFault;
  const restart = { label: 'Start again', run: () => setDone(0) };
  return html`<${Card} title="Cause a stale read" aside="${done} of ${steps.length} done">
    <ol class="lesson">${steps.map(step)}</ol>
    ${done === 0 && faulty.length > 0 && html`<p class="flag warn">First heal ${names(faulty)}.</p>`}
    ${isHealed && html`<p class="flag warn">${victim} is no longer cut off.</p>`}
    <div class="stack tight">${((!isHealed && steps[done]?.choices) || [restart]).map(button)}</div>
  <//>`;
}
