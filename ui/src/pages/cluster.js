// The servers, the last change of leader, backups and certificates.
import { html } from '../lib.js';
import { useLive } from '../live.js';
import { Head, needs, nodeAnchor, refusal, state } from '../parts/basics.js';
import { Table } from '../parts/table.js';
import { lacks, may } from '../permissions.js';
import { isAway, query } from '../route.js';
import { clock, relative, release, rich, seconds, t, user } from '../text.js';
import { ClusterPlots } from './trends.js';

/** @param {Autopilot} servers */
export const tolerance = ({ FailureTolerance: n, Servers }) =>
  n
    ? t('{n} server can safely fail.|{n} servers can safely fail.', { n })
    : Object.keys(Servers).length === 1
      ? t('There is only one server.')
      : t('One more failure stops all writes.');

/** @param {Backup | null} backup */
export function lastBackup(backup) {
  if (!backup) return t('No backups are scheduled.');
  if (!backup.Node) return t('No backup has succeeded yet.');
  return t('Last backup {when}.', {
    when: relative(Math.min(-0, Date.parse(backup.LastSuccess) - Date.now()) / 1000),
  });
}

/** @param {Election} election */
function whyLeader({ Leader, Previous, Since, Cause }) {
  const values = { name: Previous ? user(Previous) : t('Previous leader') };
  const cause =
    {
      start: t('It was elected at startup.'),
      silence: rich('{name} lost contact with the majority.', values),
      requested: rich('{name} handed over because an operator asked for it.', values),
      leaves: rich('{name} handed over because it stopped or left.', values),
      'stalled-disk': rich('{name} handed over because its disk did not finish writes.', values),
      'full-disk': rich('{name} handed over because its disk was full.', values),
      'unwritable-disk': rich(
        '{name} handed over because it could not write its data directory.',
        values,
      ),
    }[Cause] ?? rich('{name} handed over.', values);
  return html`
    <p>
      ${rich('{name} has led since {time}.', { name: nodeAnchor(Leader), time: clock(Since) })}${' '}${cause}
    </p>
  `;
}

/** @param {Autopilot | undefined} known @param {Backup | undefined} backup
 * @param {Member[] | undefined} agents @returns {Column<RaftServer>[]} */
function serverColumns(known, backup, agents) {
  const last = Math.max(...Object.values(known?.Servers ?? {}).map((it) => it.LastIndex));
  /** @param {(it: ServerState) => View} show */
  const ifKnown = (show) => (/** @type {RaftServer} */ row) =>
    known?.Servers[row.ID] ? show(known.Servers[row.ID]) : t('unknown');
  /** @type {Record<string, string>} */
  const disks = {
    full: t('(almost) full'),
    stalled: t('stalled'),
    unwritable: t('not writable'),
  };
  return [
    {
      title: t('name'),
      cell: (row) => [
        nodeAnchor(row.Node),
        html`
          <br />
          <span class="mono quiet">${user(row.Address)}</span>
        `,
      ],
    },
    {
      title: t('role'),
      cell: (row) => [
        row.Leader
          ? html`
              <b>${t('leader')}</b>
            `
          : t('follower'),
        html`
          <br />
          <span class="quiet">${row.Voter ? t('votes') : t('no vote')}</span>
        `,
      ],
    },
    {
      title: t('health'),
      cell: ifKnown((it) => [
        state(it.Healthy ? 'passing' : it.NodeStatus === 'alive' ? 'warning' : 'critical'),
        html`
          <br />
          <span class="quiet">${user(it.Reason ?? '')}</span>
        `,
      ]),
    },
    {
      title: t('lag'),
      class: 'wide',
      cell: ifKnown((it) => [
        t('{n} entry|{n} entries', { n: last - it.LastIndex }),
        html`
          <br />
          <span class="quiet">
            ${t('heard {n} ms ago', { n: Math.round(seconds(it.LastContact) * 1000) })}
          </span>
        `,
      ]),
    },
    {
      title: t('disk'),
      cell: ifKnown((it) =>
        it.Disk
          ? state('critical', disks[it.Disk])
          : it.NodeStatus === 'alive'
            ? t('good')
            : t('unknown'),
      ),
    },
    {
      title: t('last backup'),
      class: 'wide',
      cell: (row) => (backup?.Node === row.Node ? clock(backup.LastSuccess) : '–'),
    },
    {
      title: t('version'),
      class: 'wide',
      cell: (row) =>
        user(
          release(agents?.find((agent) => agent.Tags.id === row.ID)) ??
            known?.Servers[row.ID]?.Version ??
            t('unknown'),
        ),
    },
  ];
}

export function ClusterPage() {
  const paths = [
    'raft/configuration',
    'autopilot/state',
    'raft/election',
    'backup',
    !isAway && 'certificates',
  ];
  const [members, servers, election, backup, certificates, agents] = useLive([
    ...paths.map((path) => path && may('operator:read') && `operator/${path}`),
    !isAway && may('operator:read') && `agent/members${query({ filter: 'Tags.role == consul' })}`,
  ]);
  // Only the leader knows the health of the servers. What an earlier one said would mislead.
  const known = servers.error?.status ? undefined : servers.data;
  /** @type {Column<Certificate>[]} */
  const certificateColumns = [
    { title: t('name'), cell: (row) => user(row.Subject) },
    { title: t('use'), class: 'wide', cell: (row) => row.Usage },
    {
      title: t('valid until'),
      cell: (row) =>
        row.Status === 'ok'
          ? clock(row.NotAfter)
          : state(row.Status === 'expired' ? 'critical' : 'warning', clock(row.NotAfter)),
    },
  ];
  const expiring = Object.entries(certificates.data?.ExpiringNodes ?? {}).slice(0, 100);
  return html`
    <${Head}
      title=${t('Cluster')}
      note=${known && state(known.FailureTolerance ? 'passing' : 'warning', tolerance(known))}
    />
    ${lacks('operator:read') && needs('operator:read')}
    ${refusal([members, servers, election, backup, certificates].find((it) => it.error) ?? {})}
    <${Table}
      rows=${members.data?.Servers}
      columns=${serverColumns(known, backup.data, agents.data)}
      id=${(/** @type {RaftServer} */ row) => row.ID}
    />
    ${
      may('operator:read') &&
      html`
        <${ClusterPlots} />
      `
    }
    ${
      election.data &&
      !election.error?.status &&
      html`
        <h2>${t('Why the leader changed')}</h2>
        ${whyLeader(election.data)}
      `
    }
    ${
      backup.data !== undefined &&
      html`
        <h2>${t('Backups')}</h2>
        <p>
          ${backup.data?.IsLate && [state('warning', t('Backups are late.')), ' ']}${lastBackup(backup.data)}
          ${!backup.data && [' ', t('To schedule them, add a backup block to the configuration of the servers.')]}
          ${
            backup.data &&
            html`
              ${' '}
              <span class="quiet">${t('One every {time}.', { time: backup.data.Interval })}</span>
              <span class="output mono">${user(backup.data.Error || backup.data.Name, 1000)}</span>
            `
          }
        </p>
      `
    }
    ${
      certificates.data &&
      html`
        <h2>${t('Certificates of this agent')}</h2>
        <${Table}
          rows=${certificates.data.Certificates}
          columns=${certificateColumns}
          id=${JSON.stringify}
          empty=${t('This agent uses no TLS. “tribune setup” creates a cluster that does.')}
        />
        ${expiring.map(
          ([name, time]) => html`
            <p class="notice warning">
              ${rich('The certificate of {name} is valid until {time}.', { name: nodeAnchor(name), time: user(String(time)) })}
            </p>
          `,
        )}
      `
    }
  `;
}
