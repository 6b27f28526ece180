# Takes every branch of the templates that the defaults do not.
image: {repository: statehouse, tag: test, pullSecrets: [{name: registry}]}
replicas: 5
storage: {className: fast}
tlsSecret: certificate
envSecret: environment
config: |
  [backup]
  to = "s3://bucket/prefix"
listenHost: "[::]"
ports: {etcd: 2379}
spread: false
nodeSelector: {disk: fast}
tolerations: [{key: dedicated, operator: Exists}]
podAnnotations: {prometheus.io/scrape: "true"}
