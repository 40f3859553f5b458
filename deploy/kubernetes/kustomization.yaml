# kubectl apply -k deploy/kubernetes, in the namespace that it is to live in. Say where the image is:
#   cd deploy/kubernetes && kustomize edit set image ocache=registry.example/ocache:VERSION
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ocache.yaml
images:
  - name: ocache
    newName: ocache
    newTag: latest
