# Lets KEDA carry out Rhumb's plan for one model in one region. Replace the names and the address.
# Rhumb publishes the number of replicas that it wants with a target of 1, so the autoscaler must add no rules of its own.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: llama
spec:
  scaleTargetRef:
    name: llama
  # Set the limits in Rhumb's deployment. These must not be narrower.
  minReplicaCount: 0
  maxReplicaCount: 1000
  # Rhumb has already waited, and drained, before it asks for zero.
  cooldownPeriod: 0
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        # The default tolerance of 10 % ignores a change from 11 to 12. Kubernetes before 1.35 silently drops this field,
        # unless the feature gate HPAConfigurableTolerance is on.
        scaleUp:
          tolerance: 0
          stabilizationWindowSeconds: 0
          # By default, the number at most doubles, or grows by 4, in 15 s.
          policies:
            - {type: Pods, value: 1000, periodSeconds: 15}
        scaleDown:
          tolerance: 0
          stabilizationWindowSeconds: 0
  triggers:
    - type: external-push
      metricType: AverageValue
      metadata:
        # Where the voters listen for KEDA.
        scalerAddress: rhumb-voters.example.com:7002
        model: llama
        region: us-east
