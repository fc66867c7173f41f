// A guided experiment: cause a stale read, watch a hint or read repair fix it, and read again.

import { byName, names } from '../lib/format.js';
import { html, useRef } from '../lib/ui.js';
import { Card } from './basics.js';

/** `healthy` coordinates the writes, and `victim` is the replica that misses one. */
function stepsFor(lab, healthy, victim) {
  const choice = (label, run) => ({ label, run });
  const readVictim = () => lab.read({ via: victim, r: '1', repairs: false });
  return [
    {
      text: 'Store a first value on every replica.',
      choices: [choice('Write “apple” with W = all', () => lab.write({ via: healthy, w: 'all', value: 'apple' }))],
    },
    {
      text: `Cut ${victim} off from the other nodes.`,
      choices: [choice(`Cut off ${victim}`, () => lab.cut(victim))],
    },
    {
      needsCut: true,
      text: `Write again. A quorum is a majority, so it does not need ${victim}. ${healthy} keeps a hint: a copy to deliver when ${victim} is back.`,
      choices: [choice('Write “banana” with W = quorum', () => lab.write({ via: healthy, w: 'quorum', value: 'banana' }))],
    },
    {
      needsCut: true,
      text: `Ask only ${victim}. R + W is not above N, so the read is stale: it misses an acknowledged write.`,
      choices: [choice(`Read from ${victim} with R = 1`, readVictim)],
    },
    {
      text: `Heal the network. The hint updates ${victim}, or a read that finds its old copy repairs it.`,
      choices: [
        choice('Heal, and let the hint arrive', () => lab.heal(victim)),
        choice('Heal, and use read repair', () => lab.healAndRepair(victim, healthy)),
      ],
    },
    {
      needsRepair: true,
      text: `Ask only ${victim} again. The read is fresh.`,
      choices: [choice(`Read from ${victim} again`, readVictim)],
    },
  ];
}

/** The card keeps its size whatever the key, because the buttons below it must not move while the user clicks one. */
export function Lesson({ lab, members, connectedTo }) {
  const { lesson, copies, request: { bucket, key } } = lab;
  const known = useRef(members.slice(0, 3).map(({ name }) => ({ node: name })));
  if (copies.data?.length >= 3) known.current = copies.data;
  const owners = known.current.map(({ node }) => node).sort(byName);
  const victim = owners.findLast((name) => name !== connectedTo);
  const steps = stepsFor(lab, owners.find((name) => name !== victim), victim);
  const done = lesson.bucket === bucket && lesson.key === key ? lesson.done : 0;
  const setDone = (count) => lab.saveLesson(count ? { bucket, key, done: count, at: Date.now() } : {});

  const flag = (text) => html`<p class="flag warn">${text}</p>`;
  const button = ({ label, run }, index) =>
    html`<button class=${index ? '' : 'primary'} aria-disabled=${lab.isBusy} onClick=${async () => (await run()) && setDone(done + 1)}>
      ${label}
    </button>`;
  const restart = html`<button onClick=${() => setDone(0)}>Start again</button>`;
  function actions() {
    if (lab.refusal || copies.data?.length < 3) return flag('The lesson needs a default or lww bucket with three replicas.');
    if (!copies.data) return null;
    const own = copies.data.find(({ node }) => node === victim);
    const faulty = copies.data.filter(({ faults, diskFault }) => faults?.length || diskFault).map(({ node }) => node);
    if (steps[done]?.needsCut && copies.at > lesson.at && own.faults?.length === 0) return [flag(`${victim} is no longer cut off.`), restart];
    if (steps[done]?.needsRepair && copies.data.some(({ digest }) => digest !== own.digest)) {
      return [flag(lab.isRepairPaused ? 'Hints are paused.' : `Waiting for ${victim} to catch up…`), restart];
    }
    return [done === 0 && faulty.length > 0 && flag(`First heal ${names(faulty)}.`), steps[done]?.choices.map(button) ?? restart];
  }

  const step = ({ text }, index) => html`<li class=${index < done ? 'done' : ''} aria-current=${index === done && 'step'}>${text}</li>`;
  return html`<${Card} title="Cause a stale read" aside="${done} of ${steps.length} done">
    <p>
      Each key has <b>N</b> copies, called replicas. A write is acknowledged once <b>W</b> of them have stored it, and a
      read returns the newest value among <b>R</b> of them.
    </p>
    <ol class="lesson">${steps.map(step)}</ol>
    <div class="stack tight next">${actions()}</div>
  <//>`;
}
