{{/*
What load balancers must be told, since their defaults probe `/`, give up on a silent response within minutes, and cut
the streams of an edge that drains. A controller ignores the annotations of others. All take the root context.

An edge waits up to 590 s for a response, and closes idle connections after 620 s. So HTTP proxies wait 600 s.
*/}}

{{/* A cloud's balancer sends new connections for up to 40 s after it has seen that an edge stops. */}}
{{- define "rhumb.noticeSeconds" -}}
{{- $edge := .Values.edge -}}
{{- $usual := or (eq $edge.service.type "LoadBalancer") $edge.ingress.enabled | ternary 60 10 -}}
{{- kindIs "invalid" $edge.noticeSeconds | ternary $usual $edge.noticeSeconds -}}
{{- end -}}

{{/* How long a balancer keeps the connections of an edge that stops. None allows more than an hour. */}}
{{- define "rhumb.drainingSeconds" -}}
{{- add (include "rhumb.noticeSeconds" .) .Values.edge.drainSeconds | min 3600 -}}
{{- end -}}

{{/* Not empty if the chart configures the Ingress of GKE, which reads no annotations for that. */}}
{{- define "rhumb.hasBackendConfig" -}}
{{- $own := pick (.Values.edge.service.annotations | default dict) "cloud.google.com/backend-config" "beta.cloud.google.com/backend-config" -}}
{{- if and .Values.edge.ingress.enabled (.Capabilities.APIVersions.Has "cloud.google.com/v1") (not $own) }}true{{ end -}}
{{- end -}}

{{- define "rhumb.serviceAnnotations" -}}
{{- $service := .Values.edge.service -}}
{{- $own := $service.annotations | default dict -}}
{{- $draining := include "rhumb.drainingSeconds" . -}}
{{- $aws := "service.beta.kubernetes.io/aws-load-balancer" -}}
{{- if eq $service.type "LoadBalancer" }}
service.beta.kubernetes.io/azure-load-balancer-health-probe-request-path: /readyz
service.beta.kubernetes.io/azure-load-balancer-tcp-idle-timeout: "30"
{{- /* The controller that EKS has from the start knows only a few attributes, and fails on the others. */}}
{{- $hasClass := has $service.loadBalancerClass (list "service.k8s.aws/nlb" "eks.amazonaws.com/nlb") }}
{{- /* Its successors give their class to each new Service that has none. One that exists keeps its controller. */}}
{{- $apis := .Capabilities.APIVersions }}
{{- $getsClass := and (not $service.loadBalancerClass) (or ($apis.Has "elbv2.k8s.aws/v1beta1") ($apis.Has "eks.amazonaws.com/v1")) }}
{{- with and $getsClass (lookup "v1" "Service" .Release.Namespace (print (include "rhumb.fullname" .) "-edge")) }}
{{- $getsClass = dig "spec" "loadBalancerClass" "" . }}
{{- end }}
{{- if or $hasClass $getsClass (has (get $own (print $aws "-type")) (list "external" "nlb-ip")) }}
{{ $aws }}-target-group-attributes: {{ join "," (list
  "target_health_state.unhealthy.connection_termination.enabled=false"
  (print "target_health_state.unhealthy.draining_interval_seconds=" $draining)
  "deregistration_delay.connection_termination.enabled=false"
  (print "deregistration_delay.timeout_seconds=" $draining)) }}
{{- range .Values.edge.http.enabled | ternary (list $service.port $service.httpPort) (list $service.port) }}
{{ $aws }}-listener-attributes.TCP-{{ int . }}: tcp.idle_timeout.seconds=1800
{{- end }}
{{- else }}
{{ $aws }}-connection-idle-timeout: "1800"
{{ $aws }}-connection-draining-enabled: "true"
{{ $aws }}-connection-draining-timeout: {{ quote $draining }}
{{- end }}
{{- end }}
{{- if include "rhumb.hasBackendConfig" . }}
cloud.google.com/backend-config: '{"default": "{{ include "rhumb.fullname" . }}-edge"}'
cloud.google.com/app-protocols: '{"https": "HTTPS"}'
{{- end }}
{{- end -}}

{{- define "rhumb.ingressAnnotations" -}}
{{- $edge := .Values.edge -}}
{{- $protocol := $edge.http.enabled | ternary "HTTP" "HTTPS" -}}
{{- $draining := include "rhumb.drainingSeconds" . -}}
nginx.ingress.kubernetes.io/backend-protocol: {{ $protocol }}
nginx.ingress.kubernetes.io/proxy-read-timeout: "600"
nginx.ingress.kubernetes.io/proxy-body-size: 201m
alb.ingress.kubernetes.io/backend-protocol: {{ $protocol }}
alb.ingress.kubernetes.io/healthcheck-path: /readyz
alb.ingress.kubernetes.io/target-group-attributes: deregistration_delay.timeout_seconds={{ $draining }}
{{- if eq $edge.service.type "ClusterIP" }}
alb.ingress.kubernetes.io/target-type: ip
{{- end }}
{{- /* A group shares its balancer, and fails if its members disagree. */}}
{{- if not (hasKey ($edge.ingress.annotations | default dict) "alb.ingress.kubernetes.io/group.name") }}
alb.ingress.kubernetes.io/load-balancer-attributes: idle_timeout.timeout_seconds=600
{{- end }}
appgw.ingress.kubernetes.io/health-probe-path: /readyz
appgw.ingress.kubernetes.io/request-timeout: "600"
appgw.ingress.kubernetes.io/connection-draining: "true"
appgw.ingress.kubernetes.io/connection-draining-timeout: {{ quote $draining }}
{{- end -}}

{{/* Takes the chart's annotations as YAML, and the user's. Those win; in AWS's lists of attributes, one by one. */}}
{{- define "rhumb.annotations" -}}
{{- $all := first . | fromYaml -}}
{{- range $name, $value := last . -}}
{{- $kept := list -}}
{{- if and (contains "-attributes" $name) (hasKey $all $name) -}}
{{- range get $all $name | splitList "," -}}
{{- if not (contains (regexFind "^[^=]+" .) $value) }}{{ $kept = append $kept . }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $_ := append $kept $value | compact | join "," | set $all $name -}}
{{- end -}}
{{- with $all }}annotations: {{- toYaml . | nindent 2 }}{{ end -}}
{{- end -}}
