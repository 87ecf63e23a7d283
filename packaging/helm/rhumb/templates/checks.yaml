{{- /* What the schema cannot say, or not in plain words. This file renders nothing. */ -}}
{{- $voters := .Values.controlPlane }}
{{- $count := int $voters.replicaCount }}
{{- $edge := .Values.edge }}
{{- $_ := required "region: name the region of this release, such as us-east" .Values.region }}
{{- $_ := required "image.repository: name the repository to which you have pushed the image" .Values.image.repository }}

{{- if and $voters.enabled (not (has $count (list 1 3 5))) }}
{{- fail (printf "controlPlane.replicaCount: must be 3 or 5, or 1 with join.voters, not %d; an even number of voters survives no more losses than one less" $count) }}
{{- end }}
{{- if .Values.join.voters }}
{{- $_ := required "secret.existingSecret: with join.voters, name the Secret with the tokens from `rhumb host invite`" .Values.secret.existingSecret }}
{{- else if or (not $voters.enabled) (eq $count 1) }}
{{- fail "controlPlane: a release that founds its cluster needs 3 or 5 voters; to join another one, set join.voters" }}
{{- end }}
{{- if not (or .Values.rbac.create .Values.secret.existingSecret) }}
{{- fail "secret.existingSecret: without rbac.create, the chart has no right to create the Secret; name one of yours" }}
{{- end }}
{{- if and $voters.enabled .Values.rbac.create (not .Values.serviceAccount.create) (not .Values.serviceAccount.name) }}
{{- fail "serviceAccount.name: name an account, or every pod with the default one gets the rights of voters" }}
{{- end }}
{{- $account := include "rhumb.account" (list . "control-plane") }}
{{- if and $voters.enabled .Values.rbac.create (has $account (list "default" (include "rhumb.account" (list . "worker")))) }}
{{- fail "serviceAccount.name: voters need an account of their own, since it may read the CA's key" }}
{{- end }}
{{- if not (regexMatch "^[a-z][a-z0-9-]*$" (include "rhumb.fullname" .)) }}
{{- fail "fullnameOverride: the names of Services must begin with a letter and have no dots; set this, or rename the release" }}
{{- end }}
{{- range list .Values.image.repository (dig "image" "repository" "" .Values.agent) }}
{{- if regexMatch "[:@]" (base .) }}
{{- fail (printf "image.repository: %s has a tag or a digest; put that into image.tag or image.digest" .) }}
{{- end }}
{{- end }}
{{- if and $edge.http.enabled (eq (int $edge.service.httpPort) (int $edge.service.port)) }}
{{- fail "edge.service.httpPort: must differ from edge.service.port" }}
{{- end }}
{{- if and $edge.ingress.enabled (not $edge.ingress.hosts) }}
{{- fail "edge.ingress.hosts: an Ingress needs at least one" }}
{{- end }}
{{- if and $edge.tls.secretName $edge.tls.hostname }}
{{- fail "edge.tls: hostname is for the certificate from the cluster's CA; leave it out with secretName" }}
{{- end }}
{{- if gt (int $edge.autoscaling.minReplicas) (int $edge.autoscaling.maxReplicas) }}
{{- fail "edge.autoscaling: minReplicas is above maxReplicas" }}
{{- end }}
{{- if and $edge.service.externalTrafficPolicy (eq $edge.service.type "ClusterIP") }}
{{- fail "edge.service.externalTrafficPolicy: needs the type LoadBalancer or NodePort" }}
{{- end }}
{{- if and (or $edge.service.loadBalancerClass $edge.service.loadBalancerSourceRanges) $edge.enabled (ne $edge.service.type "LoadBalancer") }}
{{- fail "edge.service: loadBalancerClass and loadBalancerSourceRanges need the type LoadBalancer" }}
{{- end }}
{{- if and .Values.serviceMonitor.enabled .Values.networkPolicy.enabled (not .Values.networkPolicy.metricsFrom) }}
{{- fail "networkPolicy.metricsFrom: name the pods of Prometheus, or the NetworkPolicy keeps it from the metrics" }}
{{- end }}
{{- $own := list "region" "zone" "name" "node" "id" "members" "control_plane" "identity" "data" "authority" "admin" "listen" "ingress" "tls" "notice_seconds" "drain_seconds" }}
{{- /* An image of another version may know other settings. */}}
{{- $others := without (list .Values.image.tag .Values.image.digest) "" .Chart.AppVersion }}
{{- $known := empty $others | ternary (.Files.Get "settings.json" | fromJson) dict }}
{{- range $block, $role := dict "controlPlane" "control-plane" "edge" "edge" "agent" "region-agent" }}
{{- range $name, $_ := (get $.Values $block).podLabels }}
{{- if hasKey (include "rhumb.labels" (list $ "any") | fromYaml) $name }}
{{- fail (printf "%s.podLabels: the chart sets %s" $block $name) }}
{{- end }}
{{- end }}
{{- range (get $.Values $block).extraVolumes }}
{{- if has .name (list "tmp" "secret" "settings") }}
{{- fail (printf "%s.extraVolumes: the chart has a volume named %s" $block .name) }}
{{- end }}
{{- end }}
{{- range (get $.Values $block).extraVolumeMounts }}
{{- if has .mountPath (list "/data" "/tmp" "/secret" "/settings") }}
{{- fail (printf "%s.extraVolumeMounts: the chart mounts %s" $block .mountPath) }}
{{- end }}
{{- end }}
{{- $resources := (get $.Values $block).resources | default dict }}
{{- range $name, $amount := $resources.requests }}
{{- if and $amount (hasSuffix "/gpu" $name) (not (dig "limits" $name "" $resources)) }}
{{- fail (printf "%s.resources: Kubernetes needs %s in the limits" $block $name) }}
{{- end }}
{{- end }}
{{- range $name, $_ := (get $.Values $block).settings }}
{{- if has $name $own }}
{{- fail (printf "%s.settings.%s: the chart sets this; values.yaml shows what you can choose" $block $name) }}
{{- else if and $known (not (has $name (get $known $role))) }}
{{- fail (printf "%s.settings.%s: %s.toml has no such setting" $block $name $role) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* `lookup` finds nothing in `helm template`. */}}
{{- $name := printf "%s-control-plane" (include "rhumb.fullname" .) }}
{{- $running := and .Release.IsUpgrade (not .Values.skipUpgradeChecks) (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
{{- with $running }}
{{- $place := printf "%s at %s" $.Values.region (include "rhumb.voterDomain" $) }}
{{- $was := get .metadata.annotations "rhumb/place" }}
{{- if ne $was $place }}
{{- fail (printf "region and controlPlane.domain cannot change: the voters are in %s, not in %s" $was $place) }}
{{- end }}
{{- if or (not $voters.enabled) (ne (int .spec.replicas) $count) }}
{{- fail (printf "controlPlane: this release has %d voters; add the tokens of new ones to the Secret, or take others out with `rhumb host remove`, and then upgrade with skipUpgradeChecks=true" (int .spec.replicas)) }}
{{- end }}
{{- /* A StatefulSet replaces its last pod first, whatever the state of the others. If that is the broken one, fine. */}}
{{- $down := list }}
{{- range until $count }}
{{- $pod := printf "%s-%d" $name . }}
{{- $isReady := false }}
{{- range lookup "v1" "Pod" $.Release.Namespace $pod | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $isReady = true }}{{ end }}
{{- end }}
{{- if not $isReady }}{{ $down = append $down $pod }}{{ end }}
{{- end }}
{{- if and $down (not (has (printf "%s-%d" $name (sub $count 1)) $down)) }}
{{- fail (printf "voter %s is not ready, so an upgrade could cost the majority; repair it first, or set skipUpgradeChecks=true" (join " and " $down)) }}
{{- end }}
{{- end }}
