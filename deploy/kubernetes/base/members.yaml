# The members store the jobs. They run none, so releases of your code do not restart them.
apiVersion: v1
kind: Service
metadata:
  name: quorker
  labels: {app.kubernetes.io/name: quorker}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # a member is ready when it knows a leader, which needs the others' names
  selector: {app.kubernetes.io/name: quorker}
  ports:
    - {name: members, port: 7701}
    - {name: http, port: 7780}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorker
  labels: {app.kubernetes.io/name: quorker}
spec:
  serviceName: quorker
  replicas: 1
  ordinals: {start: 1}  # as the ids of members
  podManagementPolicy: Parallel  # the first member is ready only when others have started
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: quorker}
  template:
    metadata:
      labels: {app.kubernetes.io/name: quorker}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7780"}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false  # they would set variables that begin like our options
      terminationGracePeriodSeconds: 45
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch  # once, not all files at each start
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: quorker
          image: quorker
          imagePullPolicy: IfNotPresent  # images without a tag too
          command: [quorker, node]
          env:
            - name: QUORKER_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: QUORKER_LISTEN, value: "$(POD_NAME).quorker:7701"}  # addresses of pods change
            - {name: QUORKER_CLUSTER, value: shop}
            - {name: QUORKER_DATA, value: /data/member}  # Kubernetes changes the permissions of /data
            - {name: QUORKER_REJOIN_IF_EMPTY, value: "true"}  # on an empty volume, ask the others first
            - {name: QUORKER_SECRET_FILE, value: /secret/secret}
            - {name: QUORKER_HTTP, value: "$(POD_NAME):7780"}  # a name listens on IPv4 and IPv6
          ports:
            - {name: members, containerPort: 7701}
            - {name: http, containerPort: 7780}
          startupProbe:  # ten minutes to read the data
            httpGet: {path: /livez, port: http}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            failureThreshold: 2
          resources:
            requests: {cpu: "1", memory: 512Mi}
            # A member that catches up holds the store twice.
            # See docs/operate/plan.md#how-much-ram-a-member-needs.
            limits: {memory: 4Gi}  # no limit of the processor: it delays heartbeats
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: secret
          secret: {secretName: quorker, defaultMode: 0440}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        # Enough for snapshots of 1 GiB. Kubernetes refuses to change this size in an existing StatefulSet.
        # See docs/operate/plan.md#how-much-disk-space-a-member-needs.
        resources: {requests: {storage: 10Gi}}
