# Runs three Tidings nodes on Kubernetes. docs/operations/kubernetes.md lists the prerequisites and
# explains each part.

# Signs the node certificates with the Tidings cluster's certificate authority.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: tidings
spec:
  ca:
    secretName: tidings-ca
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: tidings
data:
  tidings.toml: |
    seeds = ["tidings-nodes:7946"]
    tls_dir = "/run/tidings"
    data_dir = "/var/lib/tidings/data"
    client = "0.0.0.0:4222"
    http = "0.0.0.0:8222"
    # No other pod may connect until you add [[identities]] here, or give your pods' network full access:
    # admit = ["10.0.0.0/8"]
---
# Lets the nodes find each other.
apiVersion: v1
kind: Service
metadata:
  name: tidings-nodes
spec:
  clusterIP: None
  # A node is ready only after it has looked for the others.
  publishNotReadyAddresses: true
  selector:
    app: tidings
  ports:
    - name: nodes
      protocol: UDP
      port: 7946
    - name: nodes-tcp
      protocol: TCP
      port: 7946
---
# Routes clients to the nodes that are ready: nats://tidings:4222, http://tidings:8222/mcp
apiVersion: v1
kind: Service
metadata:
  name: tidings
spec:
  selector:
    app: tidings
  ports:
    - name: clients
      port: 4222
    - name: http
      port: 8222
---
# Evicts one pod at a time, so that its jobs have somewhere to go.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tidings
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: tidings
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tidings
spec:
  serviceName: tidings-nodes
  replicas: 3
  selector:
    matchLabels:
      app: tidings
  template:
    metadata:
      labels:
        app: tidings
    spec:
      # Otherwise Kubernetes adds TIDINGS_* variables for the Services, which look like settings.
      enableServiceLinks: false
      # Longer than draining and shutting down can take.
      terminationGracePeriodSeconds: 90
      # The two copies of a job must not be on one machine.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app: tidings
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Makes the volume `data` writable for the node.
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: tidings
          image: registry.example/tidings:0.7.0
          command: [tidings]
          args: [run]
          env:
            # Commands such as `tidings backup` also find the node through this variable.
            - name: TIDINGS_CONFIG
              value: /etc/tidings/tidings.toml
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          ports:
            - name: nodes
              protocol: UDP
              containerPort: 7946
            - name: nodes-tcp
              protocol: TCP
              containerPort: 7946
            - name: clients
              containerPort: 4222
            - name: http
              containerPort: 8222
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 5
          livenessProbe:
            httpGet:
              path: /livez
              port: http
          lifecycle:
            preStop:
              exec:
                command: [tidings, drain, --wait]
          resources:
            limits:
              memory: 512Mi
          volumeMounts:
            - name: settings
              mountPath: /etc/tidings
            - name: certificates
              mountPath: /run/tidings
            - name: data
              mountPath: /var/lib/tidings
      volumes:
        - name: settings
          configMap:
            name: tidings
        - name: certificates
          csi:
            driver: csi.cert-manager.io
            readOnly: true
            volumeAttributes:
              csi.cert-manager.io/issuer-name: tidings
              # The node takes its name from its certificate. Here it is the name of the pod.
              csi.cert-manager.io/uri-sans: spiffe://tidings/node/${POD_NAME}
              csi.cert-manager.io/dns-names: node.tidings,${POD_NAME}.node.tidings
              csi.cert-manager.io/key-usages: digital signature,server auth,client auth
              csi.cert-manager.io/key-algorithm: ECDSA
              csi.cert-manager.io/key-encoding: PKCS8
              csi.cert-manager.io/ca-file: ca.pem
              csi.cert-manager.io/certificate-file: node.pem
              csi.cert-manager.io/privatekey-file: node-key.pem
              csi.cert-manager.io/fs-group: "10001"
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            # More than twice `jobs.bytes_max`, because the store also has indexes and free pages.
            storage: 10Gi
