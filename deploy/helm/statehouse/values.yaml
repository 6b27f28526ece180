image:
  # Required: where you pushed the image of `make package`.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullSecrets: []

# Before lowering this number, remove the last nodes with `statehouse member remove`.
replicas: 3

storage:
  size: 20Gi
  className: ""

# The caches follow `limits.memory`. Without a limit they follow the host, and shrink when it runs short.
resources:
  requests:
    cpu: 500m
    memory: 1Gi

# Opens the cluster to every pod that reaches it: no TLS, and no users.
insecure: false
# Names under which clients reach the cluster, besides those of its Service.
hosts: []
# A Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it, in place of the cluster's own
# certificates. The certificate must be valid for servers and clients, and name the service and
# *.RELEASE-nodes.NAMESPACE.svc.cluster.local. Every certificate from ca.crt passes as that of a node: use an
# authority of their own, or set `tls.peer_names` in `config`.
tlsSecret: ""
# A Secret with environment variables, such as AWS_SECRET_ACCESS_KEY.
envSecret: ""
# The configuration file (`statehouse serve --print-config`). Leave out `join` and `insecure`.
config: ""
# A Secret whose entry `key` encrypts the backups that `config` schedules. Keep a copy outside the cluster.
backupKeySecret: ""
# An existing service account, such as one with a role for the bucket of the backups.
serviceAccountName: ""

# Lets found.sh begin the cluster from a backup instead of empty.
restore:
  # s3://BUCKET/PREFIX
  from: ""
  # The options of `statehouse restore`, in quotes. `cluster` is needed if the location has several.
  cluster: ""
  id: ""
  to: ""
  # For encrypted backups: a Secret whose entry `key` opens them.
  keySecret: ""
# How long a pod may take to start. This includes a restore, and a pause for a recovery.
startupSeconds: 1800

# Use "[::]" with IPv6.
listenHost: 0.0.0.0
clusterDomain: cluster.local
ports:
  client: 7070
  peer: 7071
  http: 7072
  # Set to 2379 to serve etcd's API.
  etcd: 0
  # Set to 7443 to serve sites, hooks and end users' calls, through the Service RELEASE-public.
  public: 0

# The public port needs `tlsSecret`, `trustedProxies` or both. Its Service has port 443, or 80 without TLS.
public:
  # A Secret with tls.crt and tls.key for your site's names.
  tlsSecret: ""
  # The addresses of the ingress that ends TLS, such as 10.0.0.0/8.
  trustedProxies: []
  # LoadBalancer faces the internet without an ingress.
  serviceType: ClusterIP
  serviceAnnotations: {}

# Gives each pod a Kubernetes node of its own. Turn it off for a trial on one computer.
spread: true
# Spreads the pods over zones, and gives each node the zone of its Kubernetes node. Needs Kubernetes 1.35, which
# copies the label topology.kubernetes.io/zone to pods; a pod without it does not start.
zones: false
nodeSelector: {}
tolerations: []
podAnnotations: {}
