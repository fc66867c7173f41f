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
  history.replaceState(null, '', link(page, { ...params, ...changes }));
  dispatchEvent(new Event('hashchange'));
}

export function useRoute() {
  const [route, setRoute] = useState(parse);
  useEffect(() => {
    const update = () => setRoute(parse());
    addEventListener('hashchange', update);
    update();
    return () => removeEventListener('hashchange', update);
  }, []);
  return route;
}
