// The Chinese causes of problems, and their next steps.
export default {
  'The cause is unknown.': '原因未知。',
  'If this lasts, see which servers are alive, and read their logs.':
    '如果这种情况持续，请确认哪些服务器存活，并查看其日志。',
  'If this lasts, read the logs of this server and of the leader.':
    '如果这种情况持续，请查看此服务器和 leader 的日志。',
  'Start the other servers. If they run, the log says why joining them fails.':
    '请启动其余服务器。如果它们已在运行，无法加入的原因见日志。',
  'Set bootstrap_expect to the number of servers on all of them, and restart them.':
    '请在每台服务器上将 bootstrap_expect 设为服务器数量，然后重启。',
  'The last known leader does not answer.': '最后已知的 leader 没有响应。',
  'An election is under way.': '正在选举。',
  'The cluster refuses this server.': '集群拒绝了此服务器。',
  'This server has no data, and no other agent has answered yet.':
    '此服务器没有数据，且尚无其他 agent 响应。',
  'The server {name} has data and a leader, which will add this server shortly.':
    '服务器 {name} 有数据和 leader，该 leader 很快会加入此服务器。',
  'The server {name} has data but no majority, and this server has no data.':
    '服务器 {name} 有数据但未达到多数，而此服务器没有数据。',
  'Start the other servers. If their data is lost, stop {name} and run tribune recover there.':
    '请启动其余服务器。如果其数据已丢失，请停止 {name} 并在其上运行 tribune recover。',
  'The server {name} has data and does not answer, and this server has no data.':
    '服务器 {name} 有数据但没有响应，而此服务器没有数据。',
  'Start {name} again. If its data is lost, remove it with tribune force-leave, and the servers without data start a new cluster.':
    '请重新启动 {name}。如果其数据已丢失，请用 tribune force-leave 移除它，没有数据的服务器会组建新集群。',
  'The server {name} is in the gossip pool, but this server cannot reach its server port.':
    '服务器 {name} 在 gossip 池中，但此服务器无法访问其服务器端口。',
  'This server’s log has the error of the connection.': '连接错误见此服务器的日志。',
  'bootstrap_expect is not set on any server.': '所有服务器都未设置 bootstrap_expect。',
  'bootstrap_expect is {own} here, but differs on other servers: {others}.':
    '本机的 bootstrap_expect 为 {own}，与其他服务器不一致：{others}。',
  'bootstrap_expect is {expected}, but only these servers are here: {names}.':
    'bootstrap_expect 为 {expected}，但只有这些服务器在线：{names}。',
  '{n} of {total} servers do not answer: {names}.':
    '{total} 台服务器中有 {n} 台没有响应：{names}。',
  'Gossip still finds {names} alive.': 'gossip 仍认为 {names} 存活。',
  '{names} cannot write the data directory.': '{names} 无法写入数据目录。',
  '{names} lost the data.': '{names} 丢失了数据。',
  'Too many servers have lost their data, so stop {name} and run tribune recover there.':
    '丢失数据的服务器过多，请停止 {name} 并在其上运行 tribune recover。',
  'If this lasts, read the error of the connection in the log of {name}.':
    '如果这种情况持续，请在 {name} 的日志中查看连接错误。',
  'Start or repair those servers. Only if their data is lost, stop {name} and run tribune recover there.':
    '请启动或修复这些服务器。仅当其数据已丢失时，才停止 {name} 并在其上运行 tribune recover。',
  'Read the logs of {name} and of the leader. Stop no other server meanwhile.':
    '请查看 {name} 和 leader 的日志。在此期间不要停止其他服务器。',
  'It does not answer.': '它没有响应。',
  'It answers gossip, but not at its server port.': '它响应 gossip，但其服务器端口没有响应。',
  'It does not answer gossip.': '它不响应 gossip。',
  'It answers late.': '它响应过慢。',
  'It lacks the last {n} entries of the log.': '它缺少日志的最后 {n} 条记录。',
  'The disk is read-only, or the data directory was removed.': '磁盘为只读，或数据目录已被删除。',
  'Make the data directory on {name} writable again.': '请让 {name} 上的数据目录恢复可写。',
  'Only two servers vote, so writes fail if either of them does.':
    '只有两台服务器参与投票，任何一台故障都会导致写入失败。',
  'bootstrap_expect is {expected}, but the number of voters is {voters}.':
    'bootstrap_expect 为 {expected}，但参与投票的服务器有 {voters} 台。',
  'Only one server votes, because {names} failed and no longer belong to the cluster.':
    '只有一台服务器参与投票，因为 {names} 已故障且不再属于集群。',
  'Start those servers with empty data directories, or add new ones. If one server is enough, remove the others with tribune force-leave.':
    '请用空的数据目录启动这些服务器，或添加新服务器。如果一台就够，请用 tribune force-leave 移除其余服务器。',
  'The catalog does not change in standby. Once this cluster serves, start the agent again.':
    '待命期间目录不会变化。此集群开始提供服务后，请重新启动该 agent。',
  'Start its agent again. Only if the machine is gone for good, remove the node with tribune force-leave.':
    '请重新启动其 agent。仅当机器已永久下线时，才用 tribune force-leave 移除该节点。',
  'The agent answers gossip, but reaches no server at its server port.':
    '该 agent 响应 gossip，但无法连接任何服务器的服务器端口。',
  'The error on {name}:': '{name} 上的错误：',
  'The check “{check}” of {id} on node {node} has reported no result.':
    '节点 {node} 上 {id} 的检查“{check}”尚未报告结果。',
  'The check “{check}” has reported no result.': '检查“{check}”尚未报告结果。',
  'If it is a TTL check, the application must update it. Otherwise, read the log of the agent on {node}.':
    '如果是 TTL 检查，须由应用更新它；否则请查看 {node} 上 agent 的日志。',
  'When the work is done, end the maintenance.': '完成后，请结束维护。',
  'Fix what the note of the proxy’s check reports.': '请修复代理检查的备注所报告的问题。',
  'Callers ask for it, but the catalog has no instance.':
    '有调用方在请求它，但目录中没有它的实例。',
  'Start and register an instance, or remove the route or the caller that asks for it.':
    '请启动并注册一个实例，或移除请求它的路由或调用方。',
  'No instance is found, although the catalog has {n} that pass.':
    '未找到任何实例，但目录中有 {n} 个正常的实例。',
  'Find the step at which the instances are left out on {machine}.':
    '请找出 {machine} 上的哪一步排除了这些实例。',
  'It has stopped reporting, without saying that it was shutting down.':
    '它已停止报告，且事先未声明即将关闭。',
  'See whether the process on {machine} still runs, and read its log. If it is gone for good, mute this problem.':
    '请确认 {machine} 上的进程是否仍在运行，并查看其日志。如果它已永久下线，请静默此问题。',
  '{n} calls from {name} were denied in the last minute: {why}.':
    '最近一分钟内，来自 {name} 的调用有 {n} 次被拒绝：{why}。',
  'Fix what the error reports. The balancer tries again by itself.':
    '请修复错误所报告的问题，负载均衡器会自动重试。',
  '{n} of {total} calls from {name} failed in the last minute: {why}.':
    '最近一分钟内，来自 {name} 的 {total} 次调用中有 {n} 次失败：{why}。',
  '{n} calls from {name} failed in the last minute: {why}.':
    '最近一分钟内，来自 {name} 的调用有 {n} 次失败：{why}。',
  'no intention allows them': '没有访问意图允许这些调用',
  'the HTTP rules of an intention do not allow them': '访问意图的 HTTP 规则不允许这些调用',
  'an intention denies them': '有访问意图拒绝这些调用',
  'Find the step at which replication fails.': '请找出复制在哪一步失败。',
  'The status of that datacenter says why it has no leader.':
    '该数据中心的状态会说明它为何没有 leader。',
  'It has not caught up yet.': '它尚未跟上。',
  'Rows that differ: {counts}.': '不一致的数据：{counts}。',
  'If the certificate is a file, replace it and send the agent SIGHUP. If the servers issue it, the log on {machine} says why it is not renewed.':
    '如果证书是文件，请更换它并向 agent 发送 SIGHUP。如果证书由服务器签发，未续期的原因见 {machine} 上的日志。',
  'It is valid from {time}, so a clock is or was wrong.':
    '它从 {time} 起生效，说明有时钟现在或曾经不准。',
  'Bring that datacenter back. Only if it is gone for good, remove it with tribune operator remove-datacenter.':
    '请恢复该数据中心。仅当它已永久下线时，才用 tribune operator remove-datacenter 将其移除。',
  'Fix what the error reports. The leader tries again within a minute.':
    '请修复错误所报告的问题，leader 会在一分钟内重试。',
  'The last one began at {time}.': '上次备份开始于 {time}。',
  'See whether the leader has a backup block, and read its log.':
    '请确认 leader 配置了 backup 块，并查看其日志。',
  'The mode is withdrawn.': '模式为 withdrawn。',
  'If the way back is complete, you can stop this cluster’s servers.':
    '如果回退已完成，可以停止此集群的服务器。',
  'This cluster has received no data.': '此集群尚未收到数据。',
  'Consul’s failed servers may have newer data than this cluster.':
    'Consul 故障的服务器上可能有比此集群更新的数据。',
  'Otherwise, start Consul’s servers.': '否则，请启动 Consul 的服务器。',
  'This cluster has data.': '此集群有数据。',
  'Otherwise, if Consul has not served since this data was current, run tribune operator mode -set=serving.':
    '否则，如果 Consul 在这些数据之后未再提供过服务，请运行 tribune operator mode -set=serving。',
  'They could elect a leader, so this cluster accepts no writes.':
    '它们可能选出 leader，因此此集群不接受写入。',
  'The requests of the agents that choose them fail.': '选用它们的 agent 的请求会失败。',
  'Another cluster in this gossip pool ({other}) would get them after a move, not the cluster that you asked ({own}).':
    '迁移后，它们会改用此 gossip 池中的另一个集群（{other}），而不是当前查询的集群（{own}）。',
  'They use another cluster in this gossip pool ({other}), not the cluster that you asked ({own}).':
    '它们正在使用此 gossip 池中的另一个集群（{other}），而不是当前查询的集群（{own}）。',
  'each of these nodes': '这些节点',
  'the machine that you asked': '当前查询的机器',
  'The log of the load balancer on {machine} has the details.':
    '详情见 {machine} 上负载均衡器的日志。',
  'The log of the proxy on {machine} has the details.': '详情见 {machine} 上代理的日志。',
  'The log of the agent on {machine} has the details.': '详情见 {machine} 上 agent 的日志。',
  'Add the missing permission to that token on {machine}.':
    '请为 {machine} 上的该令牌添加缺少的权限。',
  'Reduce the load, or raise the limit that the error names.':
    '请降低负载，或调高错误中提到的限制。',
  'Make the application listen at the registered address and port, or correct them.':
    '请让应用监听已注册的地址和端口，或更正注册信息。',
  'The application’s own log has the details.': '详情见应用自身的日志。',
  'Free the port on {machine}, or choose another.': '请释放 {machine} 上的该端口，或改用其他端口。',
  'Choose a port above 1023, or let the process on {machine} use low ports.':
    '请改用大于 1023 的端口，或允许 {machine} 上的进程使用低端口。',
  'Choose an address that {machine} has.': '请改用 {machine} 拥有的地址。',
  'Find what keeps connections from that port on {machine}.':
    '请查明是什么阻止了连接到达 {machine} 上的该端口。',
  'Raise the limit of open files on {machine}.': '请调高 {machine} 上打开文件数的上限。',
  'Free some space on {machine}, but keep the agent’s own files.':
    '请在 {machine} 上释放空间，但不要删除 agent 自己的文件。',
  'Make the disk on {machine} writable again.': '请让 {machine} 上的磁盘恢复可写。',
  'Repair the disk on {machine}, or relieve it of other load.':
    '请修复 {machine} 上的磁盘，或减轻其他负载。',
  'Restore the file or the directory on {machine}.': '请恢复 {machine} 上的该文件或目录。',
  'Correct the owner or the mode of the file on {machine}.':
    '请更正 {machine} 上该文件的所有者或权限。',
  'Give one of the two agents another node_name, and restart it.':
    '请为其中一个 agent 换一个 node_name，然后重启它。',
  'Restore its configuration on {machine}, and reload. If you removed it on purpose, mute this problem.':
    '请在 {machine} 上恢复它的配置并重新加载。如果是有意移除的，请静默此问题。',
  'Correct what the error names on {machine}.': '请在 {machine} 上更正错误中指出的内容。',
  'Restart that process on {machine}.': '请重启 {machine} 上的该进程。',
  'Give the load balancer on {machine} a valid token.':
    '请为 {machine} 上的负载均衡器提供有效的令牌。',
  'Restart the proxy on {machine} with a valid token.': '请用有效的令牌重启 {machine} 上的代理。',
  'Give the application that calls {machine} a valid token.':
    '请为调用 {machine} 的应用提供有效的令牌。',
  'Replace that token on {machine}.': '请更换 {machine} 上的该令牌。',
  'Restore the previous node name or, to keep the new one, delete the file node-token in the data directory on {machine}. Then restart the agent.':
    '请恢复原来的节点名称；如需保留新名称，请删除 {machine} 上数据目录中的 node-token 文件。然后重启该 agent。',
  '{name} was promoted before this datacenter was upgraded, or has lost its data, so only its revocations are copied.':
    '{name} 在本数据中心升级之前已被提升，或丢失了数据，因此只复制其撤销操作。',
  '{name} has lost its data, or is another cluster, so only its revocations are copied.':
    '{name} 丢失了数据，或是另一个集群，因此只复制其撤销操作。',
  'Restore the source from a backup, or see the rows and choose which version to keep.':
    '请从备份恢复源数据中心，或查看这些数据并选择要保留的版本。',
  'Add a server. If you removed servers on purpose, keep an odd number, lower bootstrap_expect to match, and restart the servers.':
    '添加一台服务器。如果是有意移除服务器，请保持奇数台，相应调低 bootstrap_expect，然后重启服务器。',
  'See which primary each datacenter names, then finish the move or promote one.':
    '查看各数据中心认定的主数据中心，然后完成迁移或提升其中一个。',
  'If the cluster was rebuilt, restore its backup. Otherwise, search the servers’ logs for the node’s name.':
    '如果集群已重建，请恢复其备份。否则请在服务器日志中搜索该节点的名称。',
  'If a move is under way, finish it with “tribune migrate run”, or undo it with “tribune migrate back”.':
    '如果迁移正在进行，请用“tribune migrate run”完成，或用“tribune migrate back”撤销。',
  'This cluster is paused, which is a step of “tribune migrate back”.':
    '此集群已暂停，这是“tribune migrate back”的一个步骤。',
  'Its agent has left the cluster, so it gets no updates.':
    '其 agent 已离开集群，因此它收不到更新。',
  'Start the agent on {machine} again. If the load balancer is gone too, mute this problem.':
    '重新启动 {machine} 上的 agent。如果负载均衡器也已下线，请将此问题静默。',
  'Fix what the error names.': '修复错误中指出的问题。',
  'Then run “tribune reload” there. Until then, the agent keeps its previous settings, and may not be able to restart.':
    '然后在该机器上运行“tribune reload”。在此之前，agent 保留原有设置，并且可能无法重启。',
  'Correct the clock on {machine}. Certificates and tokens expire by it.':
    '校正 {machine} 的时钟。证书和令牌是否过期取决于它。',
  'Compare the clock on {machine} with those of the servers. If they agree, replace the certificate.':
    '比对 {machine} 与服务器的时钟。如果一致，请更换证书。',
  'Make the proxy or the application listen at the address in the error. A sidecar connects to its local_service_address, which is 127.0.0.1 by default.':
    '让代理或应用监听错误中的地址。Sidecar 连接其 local_service_address，默认为 127.0.0.1。',
  'See whether the servers run, and whether {machine} can reach their server port.':
    '检查服务器是否在运行，以及 {machine} 能否访问其服务器端口。',
  'See whether the instance in the error answers requests, and read its log.':
    '检查错误中的实例是否响应请求，并查看其日志。',
  'Create a token with “{create}”, and set it on {machine} with “{set}”.':
    '用“{create}”创建令牌，然后在 {machine} 上用“{set}”设置它。',
  'Register {name} again on {machine}, with a valid token.':
    '在 {machine} 上用有效的令牌重新注册 {name}。',
  'Register the check again on {machine}, with a valid token.':
    '在 {machine} 上用有效的令牌重新注册该检查。',
  'Requests for {name} in {datacenter} fail on {names}.':
    '{names} 上对 {datacenter} 中 {name} 的请求失败。',
  'A load balancer on {names} has no usable token.': '{names} 上的负载均衡器没有可用的令牌。',
  'A load balancer on {name} may not report its failures. Its log says why.':
    '{name} 上的负载均衡器无权报告其失败，原因见其日志。',
  'If a warning becomes critical, it is no longer muted.': '如果警告升级为严重问题，它将不再静默。',
  'Envoy (on {name}) does not report its calls.': 'Envoy（位于 {name}）不报告其调用。',
  'There are too many failures to report.': '失败太多，无法全部报告。',
  'Some copied rows in {name} differ from those here.': '{name} 中部分复制的数据与此处不同。',
  'Its last instance was on {node}, which has left the cluster.':
    '其最后一个实例位于 {node}，该节点已离开集群。',
  'Start the agent on {node} again, or start an instance on another node.':
    '重新启动 {node} 上的 agent，或在其他节点上启动实例。',
  'Restart the proxy {id} on {node}.': '重启 {node} 上的代理 {id}。',
};
