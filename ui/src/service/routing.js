// Where the requests for a service go. The picture is a nested list, whose lines the styles draw:
// it wraps in a narrow window, and a screen reader reads it in the order of a request.
import { html } from '../lib.js';
import { useLive } from '../live.js';
import { note, refusal } from '../parts/basics.js';
import { fitsPath, named, settings } from '../route.js';
import { rich, t, user } from '../text.js';
import { Canary, useSplitDraft } from './canary.js';
import {
  entryKinds,
  firstSplitter,
  isLocal,
  reachable,
  routesOf,
  subsetsOf,
  unclearSplitters,
} from './chain.js';
import { code, conditions, joined, routeOptions } from './matches.js';
import { entryAnchor, percent, sectionHead } from './section.js';
import { targetState, targetTitle, useTargetHealth } from './targets.js';

/** The most routes, and the most splits or failover targets of each, that are drawn. */
const DRAWN_MAX = 20;

/** @typedef {{service: string, healthOf: HealthOfTarget, hasShares: boolean}} Drawing */

/** @param {{chain: Chain, callsPerMinute: number}} props */
export function Routing({ chain, callsPerMinute }) {
  const service = chain.ServiceName;
  const routes = useRoutes(chain);
  const drawn = reachable(routes);
  const { hasRouter, hasSplitter, hasResolver } = entryKinds(chain, routes);
  const { splitter, subsets, refusals } = useEntries(chain, { hasSplitter, hasResolver });
  const draft = useSplitDraft(splitter);
  const used = drawn
    .flatMap((route) => route.branches)
    .flatMap((it) => [it.target, ...it.failover]);
  const isOwn = (/** @type {RouteTarget} */ target) => isLocal(target, service);
  const unused = subsets.filter(
    ({ subset }) => !used.some((it) => isOwn(it) && it.subset === subset),
  );
  const targets = hasSplitter ? routes[routes.length - 1].branches.map((it) => it.target) : subsets;
  const healthOf = useTargetHealth([...targets, ...used, ...unused]);
  // The chain replaces a split that leads to another splitter by the splits of that one.
  const isFlat = targets.length === splitter?.Splits.length;
  // Only then are the calls that the service counts the ones that its splitter gets.
  const splitsAllCalls = isFlat && !hasRouter && targets.every(isOwn);
  const drawing = { service, healthOf, hasShares: drawn.some((route) => route.splitter) };
  // The default route is not one that the user wrote.
  const unreached = routes.length - drawn.length - 1;
  return html`
    ${sectionHead({
      id: 'routing',
      title: t('Routing'),
      note: t('for callers in the mesh, over {protocol}', { protocol: chain.Protocol }),
      links: [
        hasRouter && entryAnchor('service-router', service),
        hasSplitter && entryAnchor('service-splitter', service),
        hasResolver && entryAnchor('service-resolver', service),
      ],
    })}
    <div class="routing">
      ${picture(drawn, drawing, isFlat && draft.isChanged ? draft.weights : undefined)}
      ${note(unreached > 0 && t('{n} later route is never reached.|{n} later routes are never reached.', { n: unreached }))}
      ${unusedSubsets(unused, drawing)}
    </div>
    ${refusals}
    ${
      splitter && splitter.Splits.length > 1
        ? !settings.isReadOnly &&
          html`
            <${Canary}
              entry=${splitter}
              draft=${draft}
              health=${isFlat ? targets.map(healthOf) : []}
              callsPerMinute=${splitsAllCalls ? callsPerMinute : 0}
            />
          `
        : !hasSplitter && howToRoute(service, chain.Protocol !== 'tcp')
    }
  `;
}

/** @param {Chain} chain */
function useRoutes(chain) {
  const names = unclearSplitters(chain).filter(fitsPath).slice(0, DRAWN_MAX);
  const loaded = useLive(
    names.map((name) => named('config/service-splitter', name)),
    false,
  );
  return routesOf(
    chain,
    loaded.flatMap(({ data }) => data ?? []),
  );
}

/** What the chain leaves out: the splitter as it is stored, and the subsets that get no requests.
 * @param {Chain} chain @param {{hasSplitter: boolean, hasResolver: boolean}} kinds */
function useEntries({ ServiceName, Protocol }, { hasSplitter, hasResolver }) {
  const loaded = useLive(
    [
      hasSplitter && named('config/service-splitter', ServiceName),
      hasResolver && named('config/service-resolver', ServiceName),
    ],
    false,
  );
  /** @type {SplitterEntry | undefined} */
  const stored = loaded[0].data;
  /** @type {ResolverEntry | undefined} */
  const resolver = loaded[1].data;
  const maySplit = !hasSplitter && Protocol !== 'tcp';
  return {
    splitter: maySplit && resolver ? firstSplitter(resolver) : stored,
    subsets: resolver ? subsetsOf(resolver) : [],
    // An entry that was just deleted leaves the chain too.
    refusals: loaded.map((entry) => entry.error?.status !== 404 && refusal(entry)),
  };
}

/** @param {string} service @param {boolean} isHttp */
function howToRoute(service, isHttp) {
  const [defaults, router, resolver] = ['defaults', 'router', 'resolver'].map((kind) =>
    entryAnchor(`service-${kind}`, service),
  );
  return html`
    <p class="quiet">
      ${
        isHttp
          ? rich(
              'A {router} routes by path or header. A canary needs subsets and a default subset in the {resolver}, which also sets the failover.',
              { router, resolver },
            )
          : rich(
              'A {resolver} sets subsets and failover. Routes and canaries also need an HTTP protocol in {defaults}.',
              { resolver, defaults },
            )
      }
    </p>
  `;
}

/** The items of a list, or the first ones and the number of the others.
 * @template Item @param {Item[]} all @param {(item: Item, at: number) => View} show */
const items = (all, show) => [
  all.slice(0, DRAWN_MAX).map(show),
  all.length > DRAWN_MAX &&
    html`
      <li><div class="step more">${t('and {n} more', { n: all.length - DRAWN_MAX })}</div></li>
    `,
];

/** @param {Route[]} routes @param {Drawing} drawing
 * @param {number[]} [weights] The unsaved weights of the service's own splitter. */
function picture(routes, drawing, weights) {
  /** @param {Route} route @param {View} match */
  const show = ({ definition, splitter, branches }, match) => html`
    <li>
      <div class="step match">
        ${match}
        <small>${joined(routeOptions(definition?.Destination))}</small>
      </div>
      <ul class="branches">
        ${items(branches, (branch, at) =>
          branchItem(branch, drawing, splitter === drawing.service ? weights?.[at] : undefined),
        )}
      </ul>
    </li>
  `;
  const others = routes.length > 1 ? t('all other requests') : t('all requests');
  return html`
    <ol class="routes" aria-label=${t('Routes, in the order in which they are tried')}>
      ${items(routes.slice(0, -1), (route, at) =>
        show(
          route,
          conditions(route.definition?.Match?.HTTP).map(
            (condition, line) => html`
              <div>
                <span class="quiet">${line ? t('and') : at ? t('else if') : t('if')}</span>
                ${' '}${condition}
              </div>
            `,
          ),
        ),
      )}
      ${show(routes[routes.length - 1], others)}
    </ol>
  `;
}

/** @param {RouteBranch} branch @param {Drawing} drawing @param {number} [weight] Unsaved. */
function branchItem(branch, drawing, weight) {
  const { target, failover, redirectedFrom, policy } = branch;
  const next = weight === undefined ? branch.percent : weight / 100;
  const details = [
    redirectedFrom && rich('redirected from {name}', { name: user(redirectedFrom) }),
    policy && code(policy),
  ];
  return html`
    <li>
      ${
        drawing.hasShares &&
        html`
          <div class="step portion ${next !== branch.percent ? 'unsaved' : ''}">
            ${next !== branch.percent && `${percent(branch.percent)} → `}
            <b>${percent(next)}</b>
            <i style=${{ width: `${next}%` }} />
          </div>
        `
      }
      ${targetBox(target, drawing, details)}
      ${
        failover.length > 0 &&
        html`
          <ol class="branches failover">
            ${items(
              failover,
              (other, at) => html`
                <li>${targetBox(other, drawing, [t('failover {n}', { n: at + 1 })])}</li>
              `,
            )}
          </ol>
        `
      }
    </li>
  `;
}

/** @param {RouteTarget} target @param {Drawing} drawing @param {View[]} details */
const targetBox = (target, { service, healthOf }, details = []) => html`
  <div class="step target">
    <div>
      <span>${targetTitle(target, service)}</span>
      ${targetState(healthOf(target))}
    </div>
    <small>
      ${joined([
        ...details,
        target.filter && code(target.filter),
        target.onlyPassing && t('only passing instances'),
        target.isExternal && t('outside the mesh'),
      ])}
    </small>
  </div>
`;

/** @param {RouteTarget[]} subsets @param {Drawing} drawing */
const unusedSubsets = (subsets, drawing) =>
  subsets.length > 0 &&
  html`
    <p class="quiet">${t('No route above leads to these subsets:')}</p>
    <ul class="subsets">
      ${items(
        subsets,
        (subset) => html`
          <li>${targetBox(subset, drawing)}</li>
        `,
      )}
    </ul>
  `;
