// The Chinese texts of the page Now.
export default {
  '{names} and {n} more': '{names} 及另外 {n} 个',
  'Instance {id} on node {node}: {output}': '节点 {node} 上的实例 {id}：{output}',
  'Check “{check}” of {id} on node {node}: {output}':
    '节点 {node} 上 {id} 的检查“{check}”：{output}',
  'This agent reaches no server.': '此 agent 无法连接任何服务器。',
  'The servers have no leader, or this one cannot reach it, so writes fail.':
    '服务器没有 leader，或此服务器无法连接 leader，写入会失败。',
  'The server {name} is not healthy.': '服务器 {name} 不健康。',
  'Start or repair it before you stop any other server.': '请先启动或修复它，再停止其他服务器。',
  'The disk of the server {name} needs attention.': '服务器 {name} 的磁盘需要处理。',
  'The datacenter has too few servers.': '此数据中心的服务器过少。',
  'The node {name} is cut off, so the catalog may be wrong about it.':
    '节点 {name} 与服务器的连接中断，目录中它的信息可能不准确。',
  'At least {n} nodes are cut off, so the catalog may be wrong about them.':
    '至少 {n} 个节点与服务器的连接中断，目录中它们的信息可能不准确。',
  'Check that its servers run, and test the links to them.':
    '请确认其服务器正在运行，并测试与它们的连接。',
  'The datacenter {name} has no leader.': '数据中心 {name} 没有 leader。',
  'Its server answers, but knows no leader.': '其服务器有响应，但找不到 leader。',
  'Several clusters are named {name}.': '有多个集群都叫 {name}。',
  'Stop or rename all but one of them.': '请只保留一个，停止或重命名其余集群。',
  'The datacenters disagree about which is the primary.': '各数据中心认定的主数据中心不一致。',
  'A token or intention that you delete in one keeps working in the other.':
    '在一处删除的令牌或访问意图在另一处仍然有效。',
  'Copying from the datacenter {name} does not keep up.': '从数据中心 {name} 的复制未能跟上。',
  'Some copied rows differ from those in {name}.': '部分复制的数据与 {name} 中的不一致。',
  'See the rows, and choose which version to keep.': '请查看这些数据，并选择要保留的版本。',
  'The node {name} is lost, with {n} instances.': '节点 {name} 失联，其上有 {n} 个实例。',
  'Its agent does not answer.': '其 agent 没有响应。',
  'A check of the node {name} fails.': '节点 {name} 有检查未通过。',
  'Check “{check}”: {output}': '检查“{check}”：{output}',
  'Fix what the check reports on that node.': '请在该节点上修复检查所报告的问题。',
  'The catalog may be wrong about the node {name}.': '目录中节点 {name} 的信息可能不准确。',
  'A token of its agent, services or checks is refused, so old data stays.':
    '其 agent、服务或检查的某个令牌被拒绝，因此保留的是旧数据。',
  'Find the token. Replace it, or register again with a valid one.':
    '请找到该令牌并更换，或用有效的令牌重新注册。',
  'The node {name} is in maintenance.': '节点 {name} 正在维护。',
  'The check {name} of {id} on {node} is flapping.': '{node} 上实例 {id} 的检查 {name} 正在抖动。',
  'The check {name} on {node} is flapping.': '{node} 上的检查 {name} 正在抖动。',
  'Its status has changed at least four times in ten minutes.': '其状态在十分钟内至少变化了四次。',
  'Find out why it changes, or raise its failures_before_critical.':
    '请查明状态变化的原因，或调高其 failures_before_critical。',
  '{name} has no healthy instance.': '{name} 没有健康的实例。',
  '{name}: {n} of {total} instances do not pass.': '{name}：{total} 个实例中有 {n} 个异常。',
  'Fix what the check reports, and see which instances clients still get.':
    '请修复检查所报告的问题，并查看客户端仍能获得哪些实例。',
  '{name} has {n} instances in maintenance.': '{name} 有 {n} 个实例正在维护。',
  '{name} has {n} drained instances.': '{name} 有 {n} 个实例已排空。',
  'When the work is done, end the drain on the page of the service.':
    '完成后，请在该服务的页面上结束排空。',
  '{name} has no healthy sidecar.': '{name} 没有健康的 Sidecar。',
  '{name} has {n} failing sidecars.': '{name} 有 {n} 个 Sidecar 异常。',
  'Start the proxy on that node, or read its log.': '请在该节点上启动代理，或查看其日志。',
  '{name} has {n} proxies that hang or cannot open a port.':
    '{name} 有 {n} 个代理已挂起或无法打开端口。',
  'Calls to {name} in {datacenter} fail.': '对 {datacenter} 中 {name} 的调用失败。',
  'Calls to {name} fail.': '对 {name} 的调用失败。',
  'Calls from {names} to {name} are denied.': '{names} 对 {name} 的调用被拒绝。',
  'Allow the calls with an intention, or remove the upstream from the caller.':
    '请用访问意图允许这些调用，或从调用方移除该上游。',
  'Find the step at which the calls fail.': '请找出调用在哪一步失败。',
  '{name} has {n} proxies that are out of date.': '{name} 有 {n} 个代理的配置已过时。',
  'The node {name} cannot apply its configuration from {prefix}.':
    '节点 {name} 无法应用来自 {prefix} 的配置。',
  '{n} nodes cannot apply their configuration from {prefix}.':
    '{n} 个节点无法应用来自 {prefix} 的配置。',
  'See the error of each node, then correct or undo the change.':
    '请查看各节点的错误，然后修正或撤销该变更。',
  'The staged rollout of {prefix} has failed.': '{prefix} 的分步发布失败。',
  'Correct the keys, and push them again.': '请修正这些键，然后重新推送。',
  'A certificate of {names} is valid until {day}.': '{names} 的证书有效期至 {day}。',
  'A certificate of {names} has expired or expires today: {day}.':
    '{names} 的证书已过期或今天到期：{day}。',
  'The root of the built-in CA has expired or expires today: {day}.':
    '内置 CA 的根证书已过期或今天到期：{day}。',
  'The certificate {name} on {names} has expired or expires today: {day}.':
    '{names} 上的证书 {name} 已过期或今天到期：{day}。',
  'The certificate {name} on {names} is valid until {day}.':
    '{names} 上的证书 {name} 有效期至 {day}。',
  'The certificate {name} on {names} is not available.': '{names} 上的证书 {name} 不可用。',
  'A load balancer on {names} cannot serve some or all of its routes.':
    '{names} 上的负载均衡器有部分或全部路由无法提供服务。',
  'A load balancer on {names} may be out of date.': '{names} 上的负载均衡器的数据可能已过时。',
  'A load balancer on {names} refuses tags of {name}.':
    '{names} 上的负载均衡器拒绝了 {name} 的标签。',
  'Correct the tags of the service, or the settings of the balancer.':
    '请更正该服务的标签或负载均衡器的设置。',
  'It has not been renewed or replaced.': '它尚未续期或更换。',
  'The root of the built-in CA is valid until {day}.': '内置 CA 的根证书有效期至 {day}。',
  'The leader has not replaced it at half of its life.': 'leader 未在其有效期过半时更换它。',
  'Replace the root. If that fails, the error says why.':
    '请更换根证书。如果失败，错误信息会说明原因。',
  'The root of the built-in CA is not valid yet.': '内置 CA 的根证书尚未生效。',
  'Check the clocks of the servers. Once they are right, replace the root.':
    '请检查各服务器的时钟。确认无误后，请更换根证书。',
  'An old root of the built-in CA stays trusted for {name}.':
    '内置 CA 的旧根证书因 {name} 而仍受信任。',
  'That datacenter does not answer, and may still use the root.':
    '该数据中心没有响应，可能仍在使用该根证书。',
  'The last backup failed.': '上次备份失败。',
  'The agents run {n} different releases.': '各 agent 运行着 {n} 个不同的版本。',
  'Finish the upgrade, servers first.': '请完成升级，先升级服务器。',
  '{n} things need you': '有 {n} 件事需要处理',
  'All is well': '一切正常',
  'Not everything could be checked': '部分内容未能检查',
  'Servers': '服务器',
  '{n} with failing checks': '{n} 个检查异常',
  '{n} with failing requests': '{n} 个请求失败',
  '{n} more problems are of the same kinds.': '还有 {n} 个同类问题。',
  'Show more': '显示更多',
  'Show why': '查看原因',
  'Began': '开始于',
  'On nodes': '所在节点',
  'Takes down': '导致不可用',
  'Also affects': '同时影响',
  'Denied callers': '被拒绝的调用方',
  'Calls fail from': '调用失败的来源',
  'Affected copies': '受影响的副本',
  'Not checked, or only in part': '未检查或仅部分检查',
  '{why} Affects: {areas}.': '{why}涉及：{areas}。',
  'The token lacks {name}.': '此令牌缺少 {name}。',
  'The token lacks {name} for some or all names.': '此令牌对部分或全部名称缺少 {name}。',
  'This agent blocks the routes that show them.': '此 agent 屏蔽了显示这些内容的路由。',
  'No server answers.': '没有服务器响应。',
  'There is no leader.': '没有 leader。',
  'The leader does not answer.': 'leader 没有响应。',
  'A server runs an older release. Upgrade it.': '有服务器运行着旧版本，请升级。',
  'The server that answers lacks recent changes.': '作出响应的服务器缺少最近的变更。',
  'The datacenter {name} has not been asked yet.': '尚未询问数据中心 {name}。',
  'services': '服务',
  'proxies': '代理',
  'configuration': '配置',
  'disks': '磁盘',
  'backups': '备份',
  'certificates': '证书',
  'releases': '版本',
  'datacenters': '数据中心',
  'copies': '副本',
  'Mute this problem?': '静默此问题？',
  'It stays in the list, but no longer changes the verdict or the exit code of “tribune status”.':
    '它仍会留在列表中，但不再影响总体结论和“tribune status”的退出码。',
  'Ends': '结束时间',
  'Mute': '静默',
  'Muted until {time}.': '已静默至 {time}。',
  'Unmute this problem?': '取消静默此问题？',
  'Unmute': '取消静默',
  'Unmute all problems of the kind {kind}?': '取消静默所有 {kind} 类问题？',
  'This problem is still muted, because its whole kind is.':
    '此问题仍处于静默状态，因为整类问题都已静默。',
  'Unmute all': '全部取消静默',
  'Muted by {name} until {time}.': '已由 {name} 静默至 {time}。',
  'Reason: {reason}': '原因：{reason}',
  '{n} muted': '{n} 个已静默',
  'muted': '已静默',
  'Reason': '原因',
  'The clock of {name} differs from the others.': '{name} 的时钟与其他机器不一致。',
  'The disk of the node {name} needs attention.': '节点 {name} 的磁盘需要处理。',
  '{name} is missing.': '{name} 不存在。',
  'DNS lookups of {name} fail on {names}.': '{names} 上对 {name} 的 DNS 查询失败。',
  'Requests for {name} fail at a load balancer on {names}.':
    '{names} 上的负载均衡器发往 {name} 的请求失败。',
  'The load balancer at {address} on {names} has stopped reporting.':
    '{names} 上位于 {address} 的负载均衡器已停止报告。',
  'The agent on {names} has stopped reporting.': '{names} 上的 agent 已停止报告。',
  '{n} of {total} attempts': '{total} 次尝试中的 {n} 次',
  'Failing now': '当前失败',
  'the reports of agents and balancers': 'agent 和负载均衡器的报告',
  '{when}, at {end}': '{when}，即 {end}',
};
