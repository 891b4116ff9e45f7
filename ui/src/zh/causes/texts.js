// The Chinese causes of problems, by the English ones of the API. The first that fits a text counts.
export default {
  // Servers
  'no server answers in time': '没有服务器及时响应',
  'this agent knows no server: either all of them are down, or it needs the address of one in retry_join or `tribune join ADDRESS`':
    '此 agent 不知道任何服务器：可能它们全部宕机，也可能需要通过 retry_join 或 `tribune join ADDRESS` 提供其中一台的地址',
  'no server answers at its server port: {names}': '没有服务器在其服务器端口上响应：{names}',
  'this agent belongs to the cluster {id}, and the servers in its pool ({names}) to another: start the servers of its cluster. If the cluster was replaced on purpose, delete the file cluster-id in the data directory of this agent, and start it again':
    '此 agent 属于集群 {id}，而其 gossip 池中的服务器（{names}）属于另一个集群：请启动其所属集群的服务器。如果是有意更换集群，请删除此 agent 数据目录中的 cluster-id 文件，然后重新启动',
  'cannot use the server {name}: {output}': '无法使用服务器 {name}：{output}',
  'the server {name} refuses this agent: {output}': '服务器 {name} 拒绝了此 agent：{output}',
  "the server {name} does not have the data of this agent's cluster":
    '服务器 {name} 没有此 agent 所属集群的数据',
  'this agent cannot get a certificate: {cause}': '此 agent 无法获取证书：{cause}',
  'they use another cluster in this gossip pool ({names}), not the cluster that you asked ({own})':
    '它们正在使用此 gossip 池中的另一个集群（{names}），而不是当前查询的集群（{own}）',
  'another cluster in this gossip pool ({names}) would get them after a move, not the cluster that you asked ({own})':
    '迁移后，它们会改用此 gossip 池中的另一个集群（{names}），而不是当前查询的集群（{own}）',
  'the last known leader does not answer': '最后已知的 leader 没有响应',
  'an election is under way': '正在选举',
  'the cluster refuses this server: {output}': '集群拒绝了此服务器：{output}',
  'this server has no data, and no other agent has answered yet: check retry_join, the network, and that all agents have the same encrypt key':
    '此服务器没有数据，且尚无其他 agent 响应：请检查 retry_join、网络，以及所有 agent 的 encrypt 密钥是否相同',
  'server {name} has data and a leader, which will add this server shortly. If that takes longer, the log of the leader says why':
    '服务器 {name} 有数据和 leader，该 leader 很快会加入此服务器。如果迟迟未加入，原因见 leader 的日志',
  'server {name} has data but no majority: start its other servers again, or stop it and run `tribune recover` there. This server has no data, and will then join it':
    '服务器 {name} 有数据，但未达到多数：请重新启动其余服务器，或停止它并在其上运行 `tribune recover`。此服务器没有数据，之后会加入它',
  'server {name} has data and does not answer: start it again. If its data is lost, run `tribune force-leave {node}`, and the servers without data start a new cluster':
    '服务器 {name} 有数据，但没有响应：请重新启动它。如果其数据已丢失，请运行 `tribune force-leave {node}`，没有数据的服务器会组建新集群',
  'server {name} is in the gossip pool, but this server cannot reach its server port: check the firewall between them, and that their TLS certificates are from the same CA':
    '服务器 {name} 在 gossip 池中，但此服务器无法访问其服务器端口：请检查两者之间的防火墙，以及它们的 TLS 证书是否来自同一个 CA',
  'bootstrap_expect is not set on any server: set it to the number of servers, such as 3, on all of them, or join the servers of a cluster with retry_join':
    '所有服务器都未设置 bootstrap_expect：请在每台服务器上将其设为服务器数量（如 3），或通过 retry_join 加入已有集群',
  'the servers have different values of bootstrap_expect: {count} here{rest}. Set the same number on all of them, and start them again':
    '各服务器的 bootstrap_expect 不一致：本机为 {count}{rest}。请设为相同的值，然后重新启动',
  ', {count} on "{name}"{rest}': '，{name} 为 {count}{rest}',
  'only {count} of {total} servers are here ({names}), and bootstrap_expect is {expected}: start the others, and check their retry_join, datacenter and encrypt key':
    '{total} 台服务器中只有 {count} 台在线（{names}），而 bootstrap_expect 为 {expected}：请启动其余服务器，并检查其 retry_join、datacenter 和 encrypt 密钥',
  'too many servers lost their data ({names}): {cause}': '丢失数据的服务器过多（{names}）：{cause}',
  'start {names} again or, if the data there is lost, {cause}':
    '请重新启动 {names}；如果其数据已丢失，{cause}',
  'gossip still finds {names} alive: if that lasts, check TLS and the firewall at the server port, and see the log of {name} for the error{rest}':
    'gossip 仍认为 {names} 存活：如果这种情况持续，请检查服务器端口的 TLS 和防火墙，错误详情见 {name} 的日志{rest}',
  'stop {name} and run `tribune recover` there{rest}':
    '请停止 {name} 并在其上运行 `tribune recover`{rest}',
  '. {count} of {total} servers do not answer: {names}. If they are running, check the network{rest}':
    '。{total} 台服务器中有 {count} 台没有响应：{names}。如果它们正在运行，请检查网络{rest}',
  '. {names} cannot write the data directory: see the log there{rest}':
    '。{names} 无法写入数据目录：请查看其日志{rest}',
  '. {names} lost the data, and will rejoin': '。{names} 丢失了数据，将重新加入',
  'two servers vote, so writes fail if either of them does':
    '只有两台服务器参与投票，任何一台故障都会导致写入失败',
  'bootstrap_expect is {expected}, but the number of voters is {count}':
    'bootstrap_expect 为 {expected}，但参与投票的服务器只有 {count} 台',
  'its agent answers gossip, but reaches no server at its server port':
    '其 agent 响应 gossip，但无法连接任何服务器的服务器端口',
  'this server answers gossip, but not at its server port':
    '此服务器响应 gossip，但其服务器端口没有响应',
  'their agents answer gossip, but reach no server at its server port':
    '它们的 agent 响应 gossip，但无法连接任何服务器的服务器端口',
  'it does not answer at its server port, but gossip still finds it alive: if that lasts, check TLS and the firewall':
    '其服务器端口没有响应，但 gossip 仍认为它存活：如果这种情况持续，请检查 TLS 和防火墙',
  'it does not answer': '它没有响应',
  'it does not answer gossip': '它不响应 gossip',
  'it answers late': '它响应过慢',
  'it lacks the last {count} entries of the log': '它缺少日志的最后 {count} 条记录',
  'it is {count} seconds ahead': '它快了 {count} 秒',
  'it is {count} seconds behind': '它慢了 {count} 秒',
  'it is valid from {time}, so a clock is or was wrong':
    '它从 {time} 起生效，说明有时钟现在或曾经不准',
  'it is full, or almost full': '磁盘已满或将满',
  'it does not finish writes': '磁盘写入无法完成',
  'it is read-only, or the data directory was removed': '磁盘为只读，或数据目录已被删除',

  // What stands in for the output of a check
  'no output yet': '尚无输出',
  'Maintenance mode is enabled for this node, but no reason was provided. This is a default message.':
    '此节点已启用维护模式，但未说明原因。',
  'Maintenance mode is enabled for this service, but no reason was provided. This is a default message.':
    '此服务已启用维护模式，但未说明原因。',
  'Load balancers prefer other instances.': '负载均衡器会优先选择其他实例。',

  // Proxies
  'The proxy {cause}.': '该代理{cause}。',
  'fails calls: {cause}': '无法完成调用：{cause}',
  'may have an old configuration: {cause}': '的配置可能已过时：{cause}',
  'needs a new token, and may have an old configuration: {cause}':
    '需要新令牌，且配置可能已过时：{cause}',
  'needs a new token: {cause}': '需要新令牌：{cause}',
  'its token has expired, was deleted, or has lost its permission, so it gets new intentions, but no new routes, instances or certificates':
    '其令牌已过期、被删除或失去权限，因此它能收到新的访问意图，但收不到新的路由、实例或证书',
  'has a token without the permission for {cause}': '的令牌缺少以下对象的权限：{cause}',
  '{cause}, and the agent has refused a request in its name: check its token':
    '{cause}，且 agent 拒绝了以其名义发出的请求：请检查其令牌',
  'it is not connected to its agent': '它未连接到其 agent',
  'it has not been connected to its agent since {time}': '它自 {time} 起未连接到其 agent',
  'its agent cannot read the current one{rest}: {output}':
    '其 agent 无法{rest}读取当前配置：{output}',
  ' with its own token': '用其自身的令牌',
  'it cannot use a part of the current one: {output}': '它无法使用当前配置的一部分：{output}',
  'it seems to hang, and has given no sign of life since {time}':
    '它似乎已挂起，自 {time} 起没有任何响应',
  'it has not accepted the one of {time}': '它尚未接受 {time} 的配置',

  // Calls
  '{reason}: {count} of {total} calls from {name} failed in the last minute':
    '{reason}：最近一分钟内，来自 {name} 的 {total} 次调用中有 {count} 次失败',
  '{reason}: {count} calls from {name} failed in the last minute':
    '{reason}：最近一分钟内，来自 {name} 的调用有 {count} 次失败',
  '{reason}: {count} calls from {name} were denied in the last minute':
    '{reason}：最近一分钟内，来自 {name} 的调用有 {count} 次被拒绝',
  'an intention denies them': '有访问意图拒绝这些调用',
  'no intention allows them': '没有访问意图允许这些调用',
  'the HTTP rules of an intention do not allow them': '访问意图的 HTTP 规则不允许这些调用',

  // Datacenters and copies
  '{count} separate clusters are named {name}: one has {rest}. Other datacenters send them no requests until you stop or rename all but one':
    '有 {count} 个独立的集群都叫 {name}：一个包含 {rest}。在只保留一个之前，其他数据中心不会向它们发送请求',
  '{names}; another has {rest}': '{names}；另一个包含 {rest}',
  'tokens and policies': '令牌和策略',
  'mesh entries': '网格配置条目',
  'it has not caught up yet': '它尚未跟上',
  '{reason}; primary_datacenter names {name}, but a later promotion has replaced it. To make it the primary again, run `tribune operator promote {target}`':
    '{reason}；primary_datacenter 指定的是 {name}，但之后的提升已取代它。要让它重新成为主数据中心，请运行 `tribune operator promote {target}`',
  'primary_datacenter names this datacenter, but it has the only record of rows that {name} has replaced. Settle them with `tribune operator copies`, or run `tribune operator promote -force {target}`':
    'primary_datacenter 指定的是本数据中心，但被 {name} 替换的数据只在这里留有记录。请用 `tribune operator copies` 处理，或运行 `tribune operator promote -force {target}`',
  'primary_datacenter names this datacenter, but {cause}. Promote {name} instead, or run `tribune operator promote -force {target}`':
    'primary_datacenter 指定的是本数据中心，但 {cause}。请改为提升 {name}，或运行 `tribune operator promote -force {target}`',
  '{name} has only the tokens that were used there, because acl.enable_token_replication {cause}':
    '{name} 只有在那里用过的令牌，因为 acl.enable_token_replication {cause}',
  'is off': '未开启',
  'was off at its last copy': '在上次复制时未开启',
  'acl.tokens.replication is not set': '未设置 acl.tokens.replication',
  'acl.tokens.replication needs acl:write to copy tokens':
    'acl.tokens.replication 需要 acl:write 才能复制令牌',
  'acl.tokens.replication does not work on {names}: see the log there':
    'acl.tokens.replication 在 {names} 上无效：请查看其日志',
  "it has copied with the new primary's replication token, which is gone: set acl.tokens.replication":
    '它此前使用新主数据中心的复制令牌，而该令牌已不存在：请设置 acl.tokens.replication',
  'the source datacenter refuses acl.tokens.replication: {output}':
    '源数据中心拒绝了 acl.tokens.replication：{output}',
  'the source datacenter has access control off': '源数据中心未开启访问控制',
  'the source datacenter is not in the WAN pool': '源数据中心不在 WAN 池中',
  'the source datacenter does not answer, or has no leader': '源数据中心没有响应，或没有 leader',
  'the source datacenter lacks {count} of the rows here: see the log':
    '源数据中心缺少这里的 {count} 条数据：请查看日志',
  'the source datacenter runs an earlier version again, or has lost its data':
    '源数据中心已回退到旧版本，或丢失了数据',
  'cannot read from the source datacenter: {output}': '无法从源数据中心读取：{output}',
  'copying has stopped, because datacenter {name} copies these keys from this one. Set the same source for the prefix in kv_replication on all servers':
    '复制已停止，因为数据中心 {name} 正从本数据中心复制这些键。请在所有服务器的 kv_replication 中为该前缀设置相同的源',
  "this datacenter's leader does not store the copies: see its settings and its log":
    '本数据中心的 leader 未保存副本：请查看其设置和日志',
  '{name} was promoted before this one was upgraded, or has lost its data, so only its revocations are copied. {cause}. See `tribune operator copies`':
    '{name} 在本数据中心升级之前已被提升，或丢失了数据，因此只复制其撤销操作。{cause}。请查看 `tribune operator copies`',
  '{name} has lost its data, or is another cluster, so only its revocations are copied. {cause}. Restore it from a backup, or see `tribune operator copies`':
    '{name} 丢失了数据，或是另一个集群，因此只复制其撤销操作。{cause}。请从备份恢复它，或查看 `tribune operator copies`',
  '{cause} from {name}. This does not hold up other changes. Settle this with `tribune operator copies`':
    '与 {name} 相比，{cause}。这不会阻碍其他变更。请用 `tribune operator copies` 处理',
  '{name} has yet to delete {cause}, and is asked until it does':
    '{name} 尚未删除 {cause}，将持续请求直至删除',
  '{count} revoked token': '{count} 个已撤销的令牌',
  '{count} revoked tokens': '{count} 个已撤销的令牌',
  '{count} row differs': '有 {count} 条数据不一致',
  '{count} rows differ': '有 {count} 条数据不一致',

  // Configuration and rollouts
  'a node has failed. Details are hidden: the token cannot read the node or some of its keys':
    '有节点失败。详情已隐藏：此令牌无法读取该节点或其部分键',
  'the error may contain values that are purged or have no history':
    '错误信息可能包含已清除或没有历史的值',
  '{reason}, so it is not undone': '{reason}，因此未撤销',
  '{reason}. It is not undone: {cause}': '{reason}。未撤销：{cause}',
  'another write has changed {name}': '另一次写入修改了 {name}',
  '{name} has not applied it in {time}: {cause}': '{name} 未在 {time} 内应用：{cause}',
  '{name} has not applied it in {time}': '{name} 未在 {time} 内应用',
  'the leader has no report of it': 'leader 没有收到它的报告',
  'it has not reported since the hold': '它在观察期之后没有再报告',
  'a later write has replaced the values': '之后的写入已替换这些值',
  'the node is down': '节点已宕机',
  'the node has left': '节点已离开',
  'the service {name} has deregistered': '服务 {name} 已注销',
  'the check {name} is critical': '检查 {name} 处于严重状态',
  'the check {cause}': '检查{cause}',
  'the new files are in place, but the command {cause}': '新文件已就位，但命令{cause}',
  'failed ({status}){output}': '失败（{status}）{output}',
  'took more than {time}': '耗时超过 {time}',
  '"{name}" cannot start: {output}': ' {name} 无法启动：{output}',
  'the template failed{output}': '模板执行失败{output}',
  'cannot read the template {name}: {output}': '无法读取模板 {name}：{output}',
  'cannot signal the process of {name}: {output}': '无法向 {name} 中的进程发送信号：{output}',
  '"{name}" is missing, and no server confirms yet that it was deleted':
    '{name} 不存在，且尚无服务器确认它已被删除',
  'the cluster seems to have lost its data: nobody deleted {name}, but it is missing. To continue, restore a backup that contains the keys, or write them again. The files stay until then, or until you delete {path}':
    '集群似乎丢失了数据：没有人删除 {name}，但它不存在。请恢复包含这些键的备份，或重新写入。在此之前，或在删除 {path} 之前，文件保持不变',

  // Backups and releases
  'backups have no destination': '备份没有目标位置',
  'not finished within backup.timeout, {time}': '未在 backup.timeout（{time}）内完成',
  'the command exited before it read the whole archive': '命令在读完整个归档之前已退出',
  'the last one began at {time}': '上次备份开始于 {time}',
  'before v0.5{rest}': 'v0.5 之前的版本{rest}',

  // These fit many texts, so they come last.
  '{name}: {cause}': '{name}：{cause}',
  '{names} and {count} more': '{names} 及另外 {count} 个',
};
