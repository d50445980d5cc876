# Monitors every node of a Kubernetes cluster. See docs/guides/containers.md.
#
# A pod joins the cluster of the invitation in the secret, if there is one when it starts:
#
#   peermon invite --reusable |
#       kubectl -n peermon create secret generic invitation --from-file=token=/dev/stdin
apiVersion: v1
kind: Namespace
metadata:
  name: peermon
  labels:
    # The pods use the host's network, process IDs and file system.
    pod-security.kubernetes.io/enforce: privileged
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: peermon
  namespace: peermon
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: peermon
  template:
    metadata:
      labels:
        app.kubernetes.io/name: peermon
    spec:
      hostNetwork: true
      hostPID: true
      dnsPolicy: Default
      automountServiceAccountToken: false
      # A service named peermon would add variables that look like options.
      enableServiceLinks: false
      priorityClassName: system-node-critical
      tolerations:
        - operator: Exists
      initContainers:
        - name: prepare
          image: localhost/peermon:@VERSION@
          command:
            - sh
            - -ec
            - |
              chown 19810:19810 /var/lib/peermon
              chmod 700 /var/lib/peermon
              if [ -s /invitation/token ]; then peermon join - < /invitation/token; fi
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
              add: [CHOWN, DAC_OVERRIDE, FOWNER]
          volumeMounts:
            - { name: state, mountPath: /var/lib/peermon }
            - { name: invitation, mountPath: /invitation, readOnly: true }
      containers:
        - name: peermon
          image: localhost/peermon:@VERSION@
          args: [daemon, --host-root, /host]
          resources:
            requests: { cpu: 20m, memory: 64Mi }
            limits: { memory: 256Mi }
          readinessProbe:
            httpGet: { host: 127.0.0.1, port: 19811, path: /readyz }
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: host, mountPath: /host, readOnly: true, mountPropagation: HostToContainer }
            - { name: state, mountPath: /var/lib/peermon }
      volumes:
        - name: host
          hostPath: { path: /, type: Directory }
        # The node keeps its identity and history when its pod is replaced.
        - name: state
          hostPath: { path: /var/lib/peermon-pod, type: DirectoryOrCreate }
        - name: invitation
          secret: { secretName: invitation, optional: true }
