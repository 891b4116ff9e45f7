# Scheduled backups, partial restores, and the standby modes for a move from Consul.
paths:
  /v1/operator/backup:
    get:
      tags: [Backups and migration]
      operationId: readBackupStatus
      summary: Read the status of scheduled backups
      description: |
        Says when the last scheduled backup succeeded, and whether the next one is late or has
        failed.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The status, or `null` if no backups are scheduled.
          content:
            application/json:
              schema:
                anyOf:
                  - $ref: '#/components/schemas/ScheduledBackupStatus'
                  - type: 'null'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/snapshot/keys:
    put:
      tags: [Backups and migration]
      operationId: restoreKeys
      summary: Restore the keys under a prefix
      description: |
        Replaces the keys under a prefix with those in a backup, and leaves all other data alone.
        Keys that a session has locked are skipped.

        The restore is refused if the backup has no key under the prefix, because the prefix is
        then probably a typo. It is also refused while a staged rollout overlaps the prefix.

        An unknown query parameter is rejected with status 400, so that a typo cannot change more
        than you intended.
      parameters:
        - name: prefix
          in: query
          required: true
          description: The prefix of the keys to restore.
          schema:
            type: string
        - name: reason
          in: query
          description: >-
            The reason for the change, which is kept in the history of the keys. At most
            512 bytes.
          schema:
            type: string
        - name: report
          in: query
          description: >-
            Responds with a report of the restore. Without it, the body is empty.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      requestBody:
        description: A backup, as `GET /v1/snapshot` returns it.
        required: true
        content:
          application/octet-stream:
            schema:
              type: string
              format: binary
      responses:
        '200':
          description: >-
            The restore has succeeded. The body is empty unless you set `report`.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/RestoreReport'
        '400':
          description: >-
            A parameter is invalid, or the backup is damaged or lacks the requested data.
          content:
            text/plain:
              schema:
                type: string
        '403':
          $ref: '#/components/responses/Forbidden'
        '429':
          description: Other restores are in progress, or the agent is overloaded.
          content:
            text/plain:
              schema:
                type: string
        '500':
          description: >-
            The restore failed, for example because there is no leader.
          content:
            text/plain:
              schema:
                type: string
        '503':
          $ref: '#/components/responses/Unavailable'
        '507':
          $ref: '#/components/responses/DiskFull'
  /v1/snapshot/acl:
    put:
      tags: [Backups and migration]
      operationId: restoreAcl
      summary: Restore access control
      description: |
        Replaces the tokens, policies and other ACL data with those in a backup, and leaves all
        other data alone. **Tokens that were deleted after the backup work again.** The restore is
        refused if the backup has no tokens.

        So that nobody is locked out, the restore keeps the token of the request and the tokens
        that agents use. Before it drops a token, it asks all agents which tokens they use, and
        waits up to five seconds. Send the backup to `PUT /v1/dry-run/snapshot?only=acl` first, to
        see what would change and which agents do not answer. The restore may remove a token that
        such an agent needs.

        An unknown query parameter is rejected with status 400, so that a typo cannot change more
        than you intended.
      parameters:
        - name: save
          in: query
          description: >-
            Whether a server first saves the current data under `before-restore` in its
            data directory. If saving fails, nothing is restored.
          schema:
            type: boolean
            default: true
        - name: report
          in: query
          description: >-
            Responds with a report of the restore. Without it, the body is empty.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      requestBody:
        description: A backup, as `GET /v1/snapshot` returns it.
        required: true
        content:
          application/octet-stream:
            schema:
              type: string
              format: binary
      responses:
        '200':
          description: >-
            The restore has succeeded. The body is empty unless you set `report`.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/RestoreReport'
        '400':
          description: >-
            A parameter is invalid, or the backup is damaged or lacks the requested data.
          content:
            text/plain:
              schema:
                type: string
        '403':
          $ref: '#/components/responses/Forbidden'
        '429':
          description: Other restores are in progress, or the agent is overloaded.
          content:
            text/plain:
              schema:
                type: string
        '500':
          description: >-
            The restore failed, for example because there is no leader.
          content:
            text/plain:
              schema:
                type: string
        '503':
          $ref: '#/components/responses/Unavailable'
        '507':
          $ref: '#/components/responses/DiskFull'
  /v1/dry-run/snapshot:
    put:
      tags: [Backups and migration]
      operationId: dryRunRestore
      summary: Preview a restore
      description: |
        Checks a backup and reports what restoring it would do, but changes nothing. Without
        `prefix` or `only`, the report is for a full restore.
      parameters:
        - name: prefix
          in: query
          description: Previews a restore of only the keys under this prefix.
          schema:
            type: string
        - name: only
          in: query
          description: >-
            Previews a restore of only access control. It cannot be combined with `prefix`.
          schema:
            type: string
            enum: [acl]
        - name: report
          in: query
          description: Has no effect, because a dry run always returns the report.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      requestBody:
        description: A backup, as `GET /v1/snapshot` returns it.
        required: true
        content:
          application/octet-stream:
            schema:
              type: string
              format: binary
      responses:
        '200':
          description: What the restore would do.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/RestoreReport'
        '400':
          description: >-
            A parameter is invalid, or the backup is damaged or lacks the requested data.
          content:
            text/plain:
              schema:
                type: string
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          description: A staged rollout overlaps `prefix`, so the restore would be refused.
          content:
            text/plain:
              schema:
                type: string
        '429':
          description: Other restores are in progress, or the agent is overloaded.
          content:
            text/plain:
              schema:
                type: string
        '500':
          description: >-
            The dry run failed, for example because there is no leader.
          content:
            text/plain:
              schema:
                type: string
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/operator/mode:
    get:
      tags: [Backups and migration]
      operationId: readClusterMode
      summary: Read whether the cluster is in standby
      description: |
        Returns the cluster's mode, and which of Tribune's and Consul's agents are in its gossip
        pool. `tribune migrate` uses the modes so that only one of the two products accepts writes
        at a time.

        | Mode | Accepts writes | Consul's agents |
        | --- | --- | --- |
        | `serving` | yes, unless Consul's servers could elect a leader | use Tribune's servers |
        | `standby` | only restores | can still read |
        | `withdrawn` | only restores | do not see Tribune's servers as servers |
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The mode.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/ClusterModeReport'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
    put:
      tags: [Backups and migration]
      operationId: setClusterMode
      summary: Change the cluster's mode
      description: |
        Sets the cluster's mode to `serving` (normal operation), `standby` or `withdrawn`. In
        `standby` and `withdrawn`, the cluster refuses all writes except restores, and no session
        expires. In `withdrawn`, it also hides its servers from Consul's agents. The mode survives
        restarts, and a restore does not change it. Sending the same request again changes
        nothing.

        **This endpoint does not check whether Consul has newer data, which is lost once Tribune
        serves.** Prefer `tribune operator mode -set=serving`, which does check.
      parameters:
        - name: force
          in: query
          description: >-
            Allows the mode `serving` although no data has been migrated or restored into the
            cluster yet.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      requestBody:
        description: The new mode.
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/ClusterModeChange'
      responses:
        '200':
          description: The mode after the change.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/ClusterModeReport'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '408':
          description: The body arrived too slowly.
          content:
            text/plain:
              schema:
                type: string
        '409':
          description: >-
            The change was refused, for example because one of Consul's servers may still
            be running.
          content:
            text/plain:
              schema:
                type: string
        '413':
          $ref: '#/components/responses/TooLarge'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
        '507':
          $ref: '#/components/responses/DiskFull'
  /v1/operator/consul-agents:
    get:
      tags: [Backups and migration]
      operationId: listServedConsulAgents
      summary: List the Consul agents that use this server
      description: |
        Lists the Consul agents that are connected to this server and have had at least one call
        answered. Each server knows only its own connections, so ask every server.
      parameters:
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The IP addresses of the agents.
          content:
            application/json:
              schema:
                type: array
                items:
                  type: string
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/operator/consul-agents/unanswered:
    get:
      tags: [Backups and migration]
      operationId: listUnansweredConsulMethods
      summary: List the calls of Consul agents that Tribune lacks
      description: |
        Lists the methods that Consul's agents have called on this server in the last hour, and
        that Tribune does not serve. The list holds the 64 methods that were called last, each with
        up to 32 agents. Each server knows only the calls that it has received, so ask every server.
      parameters:
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The methods, sorted by name.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/UnansweredConsulMethod'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
components:
  schemas:
    UnansweredConsulMethod:
      type: object
      description: A method that Tribune lacks, and the Consul agents that have called it.
      required: [Method, Protocol, Agents]
      properties:
        Method:
          type: string
          description: The name of the method, cut off after 128 bytes.
        Protocol:
          type: string
          enum: [rpc, grpc]
          description: The protocol of the call on the server port.
        Agents:
          type: array
          description: The callers, sorted by address.
          items:
            type: object
            required: [Address, Node]
            properties:
              Address:
                type: string
                description: The IP address from which the call came.
              Node:
                type: string
                description: The name of the Consul agent at that address. Empty if none is known.
    ScheduledBackupStatus:
      type: object
      description: The status of scheduled backups.
      required: [Interval, LastSuccess, Node, Name, IsLate, Error]
      properties:
        Interval:
          type: string
          description: The time between two backups, such as `1h0m0s`.
        LastSuccess:
          type: string
          format: date-time
          description: >-
            When the last successful backup started. It is `0001-01-01T00:00:00Z` if none
            has succeeded.
        Node:
          type: string
          description: The server that made the last successful backup.
        Name:
          type: string
          description: The file name of the last successful backup.
        IsLate:
          type: boolean
          description: True if the next backup is overdue by more than a whole interval.
        Error:
          type: string
          description: Why the last attempt failed. Empty if it succeeded.
    RestoreReport:
      type: object
      description: What a restore takes from a backup, and what it leaves out.
      required: [Index, IsFromConsul, Taken, LeftOut]
      properties:
        Index:
          type: integer
          minimum: 0
          description: The index at which the backup was taken.
        IsFromConsul:
          type: boolean
          description: True if Consul made the backup.
        Taken:
          type: object
          additionalProperties:
            type: integer
            minimum: 0
          description: The number of restored objects of each kind.
        LeftOut:
          type: object
          additionalProperties:
            $ref: '#/components/schemas/RestoreOmission'
          description: The objects that are not restored, by kind.
        Tokens:
          $ref: '#/components/schemas/RestoreTokenChanges'
          description: >-
            How the tokens change. Omitted if the restore leaves them alone, or if access
            control is disabled.
        Previous:
          $ref: '#/components/schemas/RestoreSafetyBackup'
          description: Where the data from before the restore was saved.
        OtherDatacenter:
          type: string
          description: The datacenter that the backup comes from, if it is another one.
        Held:
          type: array
          items:
            type: string
          description: >-
            The keys that the restore of a prefix skips because a session has locked them.
        IsInStandby:
          type: boolean
          description: >-
            True if the cluster is in the mode `standby`, and so still refuses writes after the
            restore. `tribune operator mode -set=serving` ends that mode.
    RestoreOmission:
      type: object
      description: Objects of one kind that are in the backup, but are not restored.
      required: [Count, Reason]
      properties:
        Count:
          type: integer
          minimum: 0
          description: The number of objects.
        Reason:
          type: string
          description: Why they are left out.
    RestoreTokenChanges:
      type: object
      description: >-
        What a restore does to tokens. Each token is listed with its accessor ID and description,
        and with its auth method if it comes from a login.
      required: [Kept, Removed, Added]
      properties:
        Kept:
          type: array
          items:
            type: string
          description: >-
            The current tokens that the restore carries over, so that their holders are
            not locked out.
        Removed:
          type: array
          items:
            type: string
          description: The tokens that stop working.
        Added:
          type: array
          items:
            type: string
          description: >-
            The tokens that start to work, including any that were deleted after the backup.
        WithoutMethod:
          type: array
          items:
            type: string
          description: >-
            The tokens that stay valid although the restore removes their auth method. Give their
            holders new tokens, and then delete these.
        UnreportedAgents:
          type: array
          items:
            $ref: '#/components/schemas/RestoreSilentAgent'
          description: >-
            The agents that did not say in time which tokens they use. They may depend on
            a token that the restore removes.
        HasOlderServers:
          type: boolean
          description: >-
            True if a server is too old to track which agents have replied. `UnreportedAgents`
            is then omitted.
        CopiedFrom:
          type: string
          description: >-
            If you restore into a secondary, the primary datacenter from which it replicates
            tokens. Tokens that replication will bring back from there are not listed in
            `Removed`.
    RestoreSilentAgent:
      type: object
      description: An agent that did not say which tokens it uses.
      required: [Node, HasEarlierReport]
      properties:
        Node:
          type: string
          description: The node of the agent.
        HasEarlierReport:
          type: boolean
          description: >-
            True if the agent told the leader on an earlier occasion which tokens it uses. The
            restore then normally keeps those tokens, so that the agent is not locked out.
    RestoreSafetyBackup:
      type: object
      description: The backup that a server saved before a restore.
      required: [Node, Path]
      properties:
        Node:
          type: string
          description: The server that has the file.
        Path:
          type: string
          description: The path of the file.
    ClusterModeReport:
      type: object
      description: >-
        The mode of a cluster (`serving`, `standby` or `withdrawn`), and the agents in its gossip
        pool.
      required:
        - Mode
        - Index
        - AcceptsWrites
        - HasLeader
        - RestoredBackupIndex
        - Servers
        - ConsulServers
        - ConsulClients
        - TribuneAgents
      properties:
        Mode:
          type: string
          enum: [serving, standby, withdrawn]
          description: The current mode.
        Index:
          type: integer
          minimum: 0
          description: The index at which the mode last changed, or `0` if it never has.
        AcceptsWrites:
          type: boolean
          description: >-
            True if the mode is `serving`, unless the gossip pool still has enough Consul servers
            to elect a leader of their own, as it can during a migration.
        HasLeader:
          type: boolean
          description: >-
            False if the server that answers knows no leader. `Mode` may then be out of
            date.
        RestoredBackupIndex:
          type: [integer, 'null']
          minimum: 0
          description: >-
            The index of the last full backup that was restored since the mode was first
            set, or `null` if there was none.
        Servers:
          type: array
          items:
            $ref: '#/components/schemas/ClusterModeServer'
          description: Tribune's servers, sorted by name.
        ConsulServers:
          type: array
          items:
            $ref: '#/components/schemas/ClusterModeConsulServer'
          description: Consul's servers that have not left the pool, sorted by name.
        ConsulClients:
          type: integer
          minimum: 0
          description: The number of Consul's client agents that are alive.
        TribuneAgents:
          type: array
          items:
            type: string
          description: >-
            The names of Tribune's agents that have not left the pool, including the servers.
    ClusterModeServer:
      type: object
      description: One of Tribune's servers.
      required: [Name, Address, Alive, Offered, ServesConsulAgents]
      properties:
        Name:
          type: string
          description: The name of the server.
        Address:
          type: string
          description: The host and port at which agents reach the server.
        Alive:
          type: boolean
          description: True if the server responds to gossip.
        Offered:
          type: boolean
          description: >-
            True if this server advertises itself to Consul's client agents as one of their
            servers. In the mode `withdrawn`, for example, it does not.
        ServesConsulAgents:
          type: boolean
          description: The server's setting `serve_consul_agents`.
    ClusterModeConsulServer:
      type: object
      description: One of Consul's servers.
      required: [Name, Address, Alive]
      properties:
        Name:
          type: string
          description: The name of the server.
        Address:
          type: string
          description: The host and port at which agents reach the server.
        Alive:
          type: boolean
          description: >-
            True if gossip considers the server alive. Gossip needs a few seconds to notice
            that a server has stopped.
    ClusterModeChange:
      type: object
      description: A request to change the mode.
      required: [Mode]
      properties:
        Mode:
          type: string
          enum: [serving, standby, withdrawn]
          description: >-
            The new mode. `standby` refuses all writes except restores, and `withdrawn` also hides
            the servers from Consul's agents. A change from `withdrawn` to `standby` is ignored.
        Stopped:
          type: array
          items:
            type: string
          description: >-
            The names of Consul's servers that you have stopped. For `serving`, list every
            one that gossip still considers alive. All agents are told at once that these
            servers are down.
