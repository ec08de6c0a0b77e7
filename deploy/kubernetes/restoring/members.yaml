apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorker
spec:
  template:
    spec:
      initContainers:
        - name: restore
          image: quorker
          imagePullPolicy: IfNotPresent
          command: [sh, -ec]
          args:
            - |
              if test -e /data/member; then exit; fi
              until test -e /data/backup; do
                # If the cluster has a leader, this volume was lost, and the member must rejoin.
                if quorker queue ls --timeout 3 > /dev/null 2>&1; then exit; fi
                sleep 3
              done
              rm -rf /data/new
              quorker restore /data/backup /data/new --id "$QUORKER_ID" --members "$QUORKER_MEMBERS"
              mv /data/new /data/member
              rm /data/backup
          env:
            - name: QUORKER_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: QUORKER_MEMBERS
              value: 1=quorker-1.quorker:7701,2=quorker-2.quorker:7701,3=quorker-3.quorker:7701
            - {name: QUORKER_ADDRESS, value: "quorker:7701"}
            - {name: QUORKER_SECRET_FILE, value: /secret/secret}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: tmp, mountPath: /tmp}
