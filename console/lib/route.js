// The page and its selection live in the URL's fragment, as `#/page?name=value`, so every view has a link.

import { useEffect, useState } from './ui.js';

function parse() {
  const [, page, query] = /^#?\/?([^?]*)\??(.*)$/.exec(location.hash);
  return { page, params: Object.fromEntries(new URLSearchParams(query)) };
}

export function link(page, params = {}) {
  const query = new URLSearchParams(Object.entries(params).filter(([, value]) => value)).toString();
  return `#/${page}${query && '?'}${query}`;
}

/** Changes some parameters of the current page, without adding to the browser's history. */
export function setParams(changes) {
  const { page, params } = parse();
  history.replaceState(history.state, '', link(page, { ...params, ...changes }));
  dispatchEvent(new Event('hashchange'));
}

/** Follows the URL. If `mayNavigate` resolves to false, returns to the history entry on the screen. */
export function useRoute(mayNavigate) {
  const [route, setRoute] = useState(parse);
  useEffect(() => {
    let shown = { ...route, position: history.state ?? 0 };
    let position = shown.position - 1;
    async function update() {
      // Each entry's state is its position in the history. A new entry has none yet.
      position = history.state ?? position + 1;
      history.replaceState(position, '');
      const next = { ...parse(), position };
      if (await mayNavigate(shown, next)) setRoute((shown = next));
      else if (position === shown.position) location.replace(link(shown.page, shown.params));
      else history.go(shown.position - position);
    }
    addEventListener('hashchange', update);
    update();
    return () => removeEventListener('hashchange', update);
  }, []);
  return route;
}
