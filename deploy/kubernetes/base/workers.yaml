# The workers run the jobs of your application.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
  labels: {app.kubernetes.io/name: worker}
spec:
  # No `replicas`: applying the manifests would undo `kubectl scale` and the work of an autoscaler.
  selector:
    matchLabels: {app.kubernetes.io/name: worker}
  template:
    metadata:
      labels: {app.kubernetes.io/name: worker}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7780"}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 45
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: worker
          image: shop
          imagePullPolicy: IfNotPresent
          command: [quorker, worker]
          env:
            - {name: QUORKER_APP, value: "shop.tasks:app"}
            - {name: QUORKER_CLUSTER, value: shop}
            - {name: QUORKER_ADDRESS, value: "quorker:7701"}
            - {name: QUORKER_SECRET_FILE, value: /secret/secret}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: QUORKER_HTTP, value: "$(POD_NAME):7780"}  # a name listens on IPv4 and IPv6
          ports:
            - {name: http, containerPort: 7780}
          startupProbe:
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
            requests: {cpu: 500m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: secret
          secret: {secretName: quorker, defaultMode: 0440}
        - {name: tmp, emptyDir: {}}
