{{- /* Refuses an upgrade that would start a new cluster in place of one that the release has. */}}

{{- /*
Takes (list $ SERVICE), and is empty for false. Every version of the chart gives a cluster a headless
Service with a port named gossip. It also exists while the StatefulSet is deleted, for example to
enlarge the volumes.
*/}}
{{- define "tribune.isGossipService" -}}
{{- $spec := (last .).spec | default dict }}
{{- if and
  (eq (dig "selector" "app.kubernetes.io/instance" "" $spec) (first .).Release.Name)
  (eq (dig "selector" "app.kubernetes.io/component" "" $spec) "server")
  (eq (get $spec "clusterIP") "None")
  (contains `"name":"gossip","port":8301` (toJson $spec.ports)) }}true{{ end }}
{{- end }}

{{- /*
The clusters of the release, as JSON by prefix. Takes $. The rank says how much is left of each:
3 if it is installed, 2 if it has volumes, and 1 if it has only Secrets.
*/}}
{{- define "tribune.clusters" -}}
{{- $namespace := .Release.Namespace }}
{{- $clusters := dict }}
{{- range (lookup "v1" "Secret" $namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- $component := get $labels "app.kubernetes.io/component" }}
{{- if and
  (eq (get $labels "app.kubernetes.io/instance") $.Release.Name)
  (has $component (list "gossip" "tokens" "ca" "server-tls" "client-tls"))
  (hasSuffix (print "-" $component) .metadata.name)
  (eq (dig "annotations" "helm.sh/resource-policy" "" .metadata) "keep") }}
{{- $cluster := dict "rank" 1 "application" (get $labels "app.kubernetes.io/name") }}
{{- $_ := set $clusters (trimSuffix (print "-" $component) .metadata.name) $cluster }}
{{- end }}
{{- end }}

{{- range (lookup "v1" "PersistentVolumeClaim" $namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- $prefix := regexReplaceAll "^data-(.+)-server-[0-9]+$" .metadata.name "${1}" }}
{{- if and
  (ne $prefix .metadata.name)
  (eq (get $labels "app.kubernetes.io/instance") $.Release.Name)
  (eq (get $labels "app.kubernetes.io/component") "server") }}
{{- /* Another chart of the release may name its volumes in the same way. */}}
{{- $owner := lookup "apps/v1" "StatefulSet" $namespace (print $prefix "-server") }}
{{- if or (not $owner) (dig "metadata" "annotations" "tribune/fixed-values" "" $owner) }}
{{- $_ := set $clusters $prefix (dict "rank" 2 "application" (get $labels "app.kubernetes.io/name")) }}
{{- end }}
{{- end }}
{{- end }}

{{- range (lookup "v1" "Service" $namespace "").items }}
{{- if include "tribune.isGossipService" (list $ .) }}
{{- $cluster := dict "rank" 3 "application" (get .spec.selector "app.kubernetes.io/name") }}
{{- $_ := set $clusters (trimSuffix "-server" .metadata.name) $cluster }}
{{- end }}
{{- end }}
{{- toJson $clusters }}
{{- end }}

{{- if .Release.IsUpgrade }}
{{- $name := include "tribune.prefix" . }}
{{- $application := include "tribune.application" . }}
{{- $service := lookup "v1" "Service" .Release.Namespace (print $name "-server") }}
{{- if include "tribune.isGossipService" (list . $service) }}
{{- $old := get $service.spec.selector "app.kubernetes.io/name" }}
{{- if ne $old $application }}
{{- fail (printf "an upgrade cannot change nameOverride of the cluster %s: set it to %s" $name $old) }}
{{- end }}
{{- else }}

{{- $clusters := include "tribune.clusters" . | fromJson }}
{{- $ownRank := dig $name "rank" 0 $clusters | int }}
{{- $replaced := "" }}
{{- $dropped := list }}
{{- range $prefix, $cluster := $clusters }}
{{- $isRendered := hasKey $.Release (print "tribune/fullnameOverride/" $prefix) }}
{{- $isIgnored := has $prefix ($.Values.server.ignoredClusters | default list) }}
{{- if and (not $isRendered) (not $isIgnored) (gt (int $cluster.rank) $ownRank) }}
{{- $dropped = append $dropped $prefix }}
{{- /* Of several, name the one that this cluster most likely was. */}}
{{- $best := dig $replaced "rank" 0 $clusters | int }}
{{- $isAlike := eq $cluster.application $application }}
{{- if or (gt (int $cluster.rank) $best) (and (eq (int $cluster.rank) $best) $isAlike) }}
{{- $replaced = $prefix }}
{{- end }}
{{- end }}
{{- end }}

{{- with get $clusters $replaced }}
{{- $advice := printf "set fullnameOverride to %s and nameOverride to %s" $replaced .application }}
{{- /* If nothing tells them apart, advice for one could put this cluster on another's data. */}}
{{- $equals := list }}
{{- range $prefix := $dropped }}
{{- $cluster := get $clusters $prefix }}
{{- if eq (int $cluster.rank) (int (dig $replaced "rank" 0 $clusters)) }}
{{- $equals = append $equals (printf "%s and %s" $prefix $cluster.application) }}
{{- end }}
{{- end }}
{{- if gt (len $equals) 1 }}
{{- $advice = print "give each cluster its own earlier fullnameOverride and nameOverride. They were: " (join "; " $equals) }}
{{- $replaced = join " or " $dropped }}
{{- end }}
{{- if or (lt (int .rank) 3) (eq $ownRank 2) }}
{{- $advice = print $advice ". To leave it behind, or if it is not Tribune, add it to server.ignoredClusters" }}
{{- end }}
{{- $new := eq $ownRank 2 | ternary "an earlier" "an empty" }}
{{- fail (printf "this upgrade would replace the cluster %s with %s one named %s: %s" $replaced $new $name $advice) }}
{{- end }}
{{- end }}
{{- end }}
