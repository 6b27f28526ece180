# Takes every branch of the templates that the defaults do not.
image: {repository: statehouse, tag: test, pullSecrets: [{name: registry}]}
replicas: 5
storage: {className: fast}
insecure: true
hosts: [statehouse.example.com]
tlsSecret: certificate
envSecret: environment
config: |
  [backup]
  to = "s3://bucket/prefix"
backupKeySecret: key
serviceAccountName: backups
restore: {from: "s3://bucket/prefix", cluster: "0123456789012345", to: "2026-12-24T18:30:00Z", keySecret: key}
startupSeconds: 7200
listenHost: "[::]"
ports: {etcd: 2379, public: 7443}
public: {tlsSecret: site, trustedProxies: [10.0.0.0/8, "fd00::/8"], serviceType: LoadBalancer}
spread: false
zones: true
nodeSelector: {disk: fast}
tolerations: [{key: dedicated, operator: Exists}]
podAnnotations: {prometheus.io/scrape: "true"}
