# Daily backups. List this folder beside the overlay of your cluster, and apply volume.yaml separately.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [backups.yaml]
