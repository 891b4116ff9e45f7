// The Chinese errors and notes for which the API has no code, by their English templates. The first
// that fits a text counts.
export default {
  // An agent without servers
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

  // Datacenters and copies
  '{count} separate clusters are named {name}: one has {rest}. Other datacenters send them no requests until you stop or rename all but one':
    '有 {count} 个独立的集群都叫 {name}：一个包含 {rest}。在只保留一个之前，其他数据中心不会向它们发送请求',
  '{names}; another has {rest}': '{names}；另一个包含 {rest}',
  'tokens and policies': '令牌和策略',
  'mesh entries': '网格配置条目',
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
  'before v0.5{rest}': 'v0.5 之前的版本{rest}',

  // These fit many texts, so they come last.
  '{name}: {cause}': '{name}：{cause}',
  '{names} and {count} more': '{names} 及另外 {count} 个',
};
