# Name your image below, and apply with `kubectl apply -k`. The steps are in web/docs/operating.md#kubernetes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - base # if you first installed release 0.5 or older, write old-names instead
images:
  - name: registry.invalid/permitd
    newName: registry.invalid/permitd # where you pushed the image
    newTag: 0.26.0
