// The quorum page's requests and lesson progress. Like the faults that the page injects, they outlast a visit to it.

import { useState } from './ui.js';

const LESSON = 'quorate-lesson';
const MAX_LOG_ENTRIES = 20;

export function useLabHistory() {
  const [log, setLog] = useState([]);
  const [lesson, setLesson] = useState(() => JSON.parse(sessionStorage.getItem(LESSON)) ?? {});
  return {
    log,
    record: (entry) => setLog((old) => [{ ...entry, number: (old[0]?.number ?? 0) + 1 }, ...old].slice(0, MAX_LOG_ENTRIES)),
    /** The lesson's `bucket` and `key`, the steps `done`, and the time `at` which the last one ended. */
    lesson,
    saveLesson(progress) {
      sessionStorage.setItem(LESSON, JSON.stringify(progress));
      setLesson(progress);
    },
  };
}
