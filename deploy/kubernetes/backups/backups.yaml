# Takes and verifies a backup every night, and only then deletes those that are over 14 days old.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: quorker-backup
  labels: {app.kubernetes.io/name: quorker-backup}
spec:
  schedule: "17 3 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 7200  # a job that hangs would prevent all later ones
      template:
        metadata:
          labels: {app.kubernetes.io/name: quorker-backup}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: quorker
              imagePullPolicy: IfNotPresent
              workingDir: /backups
              command:
                - sh
                - -ec
                - |
                  quorker backup "`date -u +%Y-%m-%dT%H%M%SZ`.backup" --verify --timeout 60
                  find . -maxdepth 1 -name '*.backup' -mtime +13 -delete
              env:
                - {name: QUORKER_CLUSTER, value: shop}
                - {name: QUORKER_ADDRESS, value: "quorker:7701"}
                - {name: QUORKER_SECRET_FILE, value: /secret/secret}
              resources:
                requests: {cpu: 500m, memory: 512Mi}
                limits: {memory: 4Gi}  # verifying loads the store, as a member does
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: secret, mountPath: /secret, readOnly: true}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: quorker-backups}
            - name: secret
              secret: {secretName: quorker, defaultMode: 0440}
            - {name: tmp, emptyDir: {}}
