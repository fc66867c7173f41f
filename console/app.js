// The frame around every page: navigation, the token prompt and the warning when the node does not respond.

import { getAccess, session } from './lib/api.js';
import { POLL_MS, useCluster } from './lib/cluster.js';
import { mayDiscard, mayNavigate } from './lib/draft.js';
import { time } from './lib/format.js';
import { useLabHistory } from './lib/lab-history.js';
import { useResource } from './lib/resource.js';
import { canSee, rightsOf } from './lib/rights.js';
import { link, useRoute } from './lib/route.js';
import { html, render, useEffect, useRef, useState } from './lib/ui.js';
import { BusiestPage } from './pages/busiest.js';
import { DataPage } from './pages/data.js';
import { OverviewPage } from './pages/overview.js';
import { QuorumPage } from './pages/quorum.js';
import { RingPage } from './pages/ring.js';
import { Loaded, NoData, Notice, State } from './parts/basics.js';
import { Confirmation } from './parts/confirm.js';
import { TokenForm } from './parts/token-form.js';

const monitors = (can) => can('monitor');
const PAGES = [
  { name: 'overview', title: 'Overview', Page: OverviewPage, isAllowed: monitors },
  { name: 'ring', title: 'Ring', Page: RingPage, isAllowed: monitors },
  { name: 'data', title: 'Data', Page: DataPage, usesData: true, isAllowed: canSee },
  { name: 'busiest', title: 'Busiest', Page: BusiestPage, usesData: true, isAllowed: () => true },
  { name: 'quorum', title: 'Try a quorum', Page: QuorumPage, usesData: true, isAllowed: (can) => can('read') },
];

function App() {
  const [signOuts, setSignOuts] = useState(0);
  const access = useResource(getAccess, [signOuts], { intervalMs: POLL_MS });
  const signOut = () => {
    session.forgetToken();
    setSignOuts(signOuts + 1);
  };
  const signIn = (token) => {
    session.setToken(token);
    access.reload();
  };
  const rules = access.data;
  const isRejected = access.error?.status === 401;
  const asksForToken = isRejected || rules?.grants === null;
  // The pages stay behind the form, so that a token that is revoked or expires costs no draft.
  return html`${asksForToken && html`<${TokenForm} isRejected=${isRejected} onToken=${signIn} />`}
    <div hidden=${asksForToken}>
      ${rules?.grants
        ? html`<${Console} access=${{ ...rules, can: rightsOf(rules.grants) }} isOffline=${access.error} signOut=${rules.needs_token && signOut} />`
        : !asksForToken && html`<${Loaded} resource=${access} />`}
    </div>
    <${Confirmation} />`;
}

function Console({ access, isOffline, signOut }) {
  const route = useRoute(mayNavigate);
  const cluster = useCluster(access.can('monitor'));
  const status = cluster.status.data;
  const pages = PAGES.filter((page) => page.isAllowed(access.can));
  const current = pages.find((page) => page.name === route.page) ?? pages[0];
  const labHistory = useLabHistory();
  // The navigation returns to each page's last selection.
  const selections = useRef({ quorum: { bucket: labHistory.lesson.bucket, key: labHistory.lesson.key } }).current;
  selections[current.name] = route.params;
  const main = useRef();
  useEffect(() => {
    document.title = [current.title, status?.node, 'Quorate'].filter(Boolean).join(' · ');
  }, [current, status?.node]);

  return html`
    <button class="skip" onClick=${() => main.current.focus()}>Skip to content</button>
    <header class="top">
      <a class="brand" href=${link('overview')}><img src="icon.svg" alt="" />Quorate</a>
      <nav aria-label="Pages">
        ${pages.map(
          (page) =>
            html`<a href=${link(page.name, selections[page.name])} aria-current=${page === current && 'page'}>${page.title}</a>`,
        )}
      </nav>
      <div class="row">
        ${status && html`<span class="muted">Connected to <b>${status.node}</b></span>`}
        ${(status || isOffline) && html`<${State} name=${isOffline ? 'unreachable' : status.health} />`}
        ${signOut && html`<button class="small" onClick=${async () => (await mayDiscard()) && signOut()}>Forget token</button>`}
      </div>
    </header>
    <main ref=${main} tabindex="-1">
      ${isOffline &&
      html`<${Notice} tone="bad" title="${status?.node ?? 'The node'} does not respond">
        ${cluster.status.at && `Its last report was at ${time(cluster.status.at)}. `}The console keeps
        trying. Other nodes serve the same console on their admin ports.
      <//>`}
      <div class="stack ${isOffline ? 'outdated' : ''}">
        ${current.usesData && access.data_refusal
          ? html`<${NoData} access=${access} />`
          : html`<${current.Page} params=${route.params} ...${{ cluster, access, labHistory }} />`}
      </div>
    </main>
  `;
}

render(html`<${App} />`, document.getElementById('app'));
