// What the UI knows of configuration entries: their kinds, their names and their text.
import { send } from '../api.js';
import { exactJson } from '../json.js';
import { toWrite } from '../permissions.js';
import { encodePath, link } from '../route.js';
import { t } from '../text.js';
import { without } from './rule.js';

export const INTENTIONS_KIND = 'service-intentions';

/** The agent cleans the path of a request, so it would take such a name for another. */
const UNCLEAN_PATH = /(^|\/)\.\.?(\/|$)|^\/|\/\//;

/** @typedef {object} EntryKind
 * @property {string} purpose
 * @property {string} [onlyName] The name of a kind that has one entry.
 * @property {(name: string) => object} example The fields that a new entry starts with.
 * @property {(entry: ConfigEntry) => unknown[] | undefined} [gist] Its main values, for the list. */

/** @param {string | undefined} action An intention with HTTP rules has none. */
export const actionWord = (action) =>
  action === 'allow' ? t('allowed') : action === 'deny' ? t('denied') : t('HTTP rules');

/** @param {IntentionSource} source */
const sourceGist = ({ Name, Action }) => `${Name} (${actionWord(Action)})`;

/** The kinds that have an effect. Entries of other kinds can be read and edited too.
 * @returns {Map<string, EntryKind>} */
export const entryKinds = () =>
  new Map(
    Object.entries(
      /** @type {Record<string, EntryKind>} */ ({
        'service-defaults': {
          purpose: t('The protocol and the limits of a service.'),
          example: () => ({ Protocol: 'http' }),
          gist: (entry) => [entry.Protocol],
        },
        'service-router': {
          purpose: t('Routes by path, method or header, with retries and timeouts.'),
          example: (Service) => ({
            Routes: [{ Match: { HTTP: { PathPrefix: '/' } }, Destination: { Service } }],
          }),
          gist: (entry) => [t('{n} route|{n} routes', { n: entry.Routes?.length ?? 0 })],
        },
        'service-splitter': {
          purpose: t('The percentage of requests for each service or subset.'),
          example: (Service) => ({ Splits: [{ Weight: 100, Service }] }),
          gist: (entry) =>
            entry.Splits?.map(
              (/** @type {any} */ { Weight = 0, Service, ServiceSubset }) =>
                `${ServiceSubset || Service || entry.Name} ${Weight}%`,
            ),
        },
        'service-resolver': {
          purpose: t('Subsets of instances, redirects and failover.'),
          example: () => ({ Subsets: { v1: { Filter: 'Service.Meta.version == v1' } } }),
          gist: (entry) => [
            ...Object.keys(entry.Subsets ?? {}),
            entry.Redirect && t('redirect'),
            entry.Failover && t('failover'),
          ],
        },
        'service-intentions': {
          purpose: t('Who may call a service.'),
          example: () => ({ Sources: [{ Name: '', Action: 'allow' }] }),
          gist: (entry) => entry.Sources?.map(sourceGist),
        },
        'ingress-gateway': {
          purpose: t('The ports on which outside clients reach the mesh.'),
          example: () => ({
            Listeners: [{ Port: 8080, Protocol: 'tcp', Services: [{ Name: '' }] }],
          }),
          gist: (entry) =>
            entry.Listeners?.map((/** @type {any} */ { Protocol, Port }) => `${Protocol} ${Port}`),
        },
        'terminating-gateway': {
          purpose: t('The outside services that the mesh can call.'),
          example: () => ({ Services: [{ Name: '' }] }),
          gist: (entry) => entry.Services?.map((/** @type {any} */ { Name }) => Name),
        },
        'proxy-defaults': {
          purpose: t('Defaults for all proxies.'),
          onlyName: 'global',
          example: () => ({ Config: { protocol: 'tcp' } }),
          gist: (entry) => [entry.Config?.protocol],
        },
        mesh: {
          purpose: t('TLS versions and request normalization for the whole mesh.'),
          onlyName: 'mesh',
          example: () => ({ TLS: { Incoming: { TLSMinVersion: 'TLSv1_2' } } }),
        },
      }),
    ),
  );

/** @param {EntryId} id @returns {ConfigEntry} */
export const newEntry = ({ kind, name }) => ({
  Kind: kind,
  ...(kind !== 'mesh' && { Name: name }),
  ...entryKinds().get(kind)?.example(name),
});

/** @param {ConfigEntry} entry @returns {EntryId} */
export const idOf = ({ Kind, Name = Kind }) => ({ kind: Kind, name: Name });

/** The kinds of entries that belong to one service. */
const SERVICE_KINDS = [
  'service-defaults',
  'service-router',
  'service-splitter',
  'service-resolver',
];

/** The permission that the servers require to write an entry. @param {EntryId} id */
export function toWriteEntry({ kind, name }) {
  if (kind === INTENTIONS_KIND) return toWriteIntentions(name);
  return SERVICE_KINDS.includes(kind) ? toWrite('service', name) : toWrite('mesh');
}

/** Intentions for `*` need a rule for all names. @param {string} destination */
export const toWriteIntentions = (destination) =>
  toWrite('intention', destination === '*' ? '' : destination);

/** The servers ignore the case of ASCII letters in names. @param {string} name */
export const foldCase = (name) => name.replace(/[A-Z]/g, (letter) => letter.toLowerCase());

/** @param {ConfigEntry[]} entries @param {EntryId} id */
export const findEntry = (entries, { kind, name }) =>
  entries.find((entry) => entry.Kind === kind && foldCase(idOf(entry).name) === foldCase(name)) ??
  null;

/** The intention of a source within the entry of its destination. Here the case matters.
 * @param {ConfigEntry | null} entry @param {string} source @returns {IntentionSource | null} */
export const findSource = (entry, source) =>
  entry?.Sources?.find(
    (/** @type {IntentionSource} */ { Name, Peer }) => Name === source && !Peer,
  ) ?? null;

/** The entry with another decision for one source. All its other fields stay.
 * @param {ConfigEntry | null} entry @param {IntentionNames} names
 * @param {{Action: string} | {Permissions: IntentionRule[]}} decision @returns {ConfigEntry} */
export function withDecision(entry, { source, destination }, decision) {
  /** @type {IntentionSource[]} */
  const sources = entry?.Sources ?? [];
  const own = findSource(entry, source);
  const next = { ...without(own ?? { Name: source }, 'Action', 'Permissions'), ...decision };
  const Sources = own ? sources.with(sources.indexOf(own), next) : [...sources, next];
  return { ...(entry ?? { Kind: INTENTIONS_KIND, Name: destination }), Sources };
}

/** @param {ConfigEntry | null} base @param {ConfigEntry} body @returns {Promise<boolean>} */
export const replaceEntry = async (base, body) =>
  (await send('PUT', `config?cas=${base?.ModifyIndex ?? 0}`, { body })).data;

/** A secondary that has kept its own version would delete only that. Writing the entry as it is
 * changes nothing, and the primary checks it. @param {ConfigEntry} entry */
export const isSameInPrimary = (entry) => replaceEntry(entry, entry);

/** False if no URL can name it. @param {ConfigEntry} entry */
export const canDeleteEntry = (entry) => !UNCLEAN_PATH.test(idOf(entry).name);

/** False if the entry has changed since it was read. @param {ConfigEntry} entry
 * @returns {Promise<boolean>} */
export async function deleteEntry(entry) {
  const { kind, name } = idOf(entry);
  if (!canDeleteEntry(entry)) throw new Error(t('This name does not fit into a URL.'));
  return (await send('DELETE', `config/${kind}/${encodePath(name)}?cas=${entry.ModifyIndex}`)).data;
}

/** @param {EntryId} id */
export const entryLink = (id, mode = '') => link('config', { ...id, mode });

/** The JSON of an entry, without what the servers add to it. @param {ConfigEntry | null} entry */
export const textOf = (entry) =>
  entry ? exactJson(without(entry, 'Hash', 'CreateIndex', 'ModifyIndex'), '  ') : '';
