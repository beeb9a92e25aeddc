# Each case is part of a pod's spec. `container` is merged into its only container, and `volume` is mounted there.
# The ConfigMap `m` and the Secret `s` have the keys `a` and `b`, and `claim` is a PersistentVolumeClaim.

# Every field changes the job, and nothing is reported.
converted:
  - container: {command: [a], args: [b], workingDir: /w, tty: true, stdin: true, imagePullPolicy: Always}
  - {terminationGracePeriodSeconds: 3, hostname: h, subdomain: web, nodeName: n, nodeSelector: {a: b}}
  - {restartPolicy: Never, hostnameOverride: h, enableServiceLinks: false}
  - hostAliases: [{ip: 192.0.2.1, hostnames: [a]}]
  - dnsConfig: {searches: [example.org], options: [{name: ndots, value: "2"}]}
  - initContainers: [{name: i, image: i, restartPolicy: Always}]
  - initContainers: [{name: i, image: i, restartPolicy: Never}]
  - {restartPolicy: Never, activeDeadlineSeconds: 9}
  - resources: {requests: {memory: 64Mi}, limits: {memory: 512Mi}}
  - container: {ports: [{name: p, containerPort: 81, hostPort: 82}]}
  - container: {resources: {requests: {cpu: 1}, limits: {memory: 1Gi}}}
  - container:
      envFrom: [{prefix: P, configMapRef: {name: m}}, {secretRef: {name: s}}]
      env:
        - {name: A, value: a}
        - {name: B, valueFrom: {configMapKeyRef: {name: m, key: a}}}
        - {name: C, valueFrom: {secretKeyRef: {name: s, key: a}}}
        - {name: D, valueFrom: {configMapKeyRef: {name: m, key: z, optional: true}}}
        - {name: E, valueFrom: {secretKeyRef: {name: s, key: z, optional: true}}}
  - initContainers: [{name: i, image: i, resources: {limits: {cpu: null, memory: 1Gi}}}]
    container:
      env:
        - {name: A, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
        - {name: B, valueFrom: {resourceFieldRef: {containerName: i, resource: limits.memory, divisor: 1Mi}}}
  - container:
      livenessProbe: {exec: {command: [a]}, initialDelaySeconds: 4, periodSeconds: 5, timeoutSeconds: 2, failureThreshold: 7}
      readinessProbe: {tcpSocket: {port: 81}, successThreshold: 2}
      startupProbe: {grpc: {port: 82}}
  - container: {readinessProbe: {httpGet: {port: 81, path: /a, scheme: HTTPS, httpHeaders: [{name: A, value: b}]}}}
  - container: {lifecycle: {postStart: {exec: {command: [a]}}, preStop: {exec: {command: [b]}}, stopSignal: SIGUSR1}}
  - container: {lifecycle: {preStop: {sleep: {seconds: 9}}}}
  - securityContext: {runAsUser: 5, runAsGroup: 6, fsGroup: 7, supplementalGroups: [8]}
  - container:
      securityContext:
        runAsUser: 5
        runAsGroup: 6
        readOnlyRootFilesystem: true
        allowPrivilegeEscalation: false
        capabilities: {add: [CHOWN], drop: [ALL]}
  - affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms: [{matchExpressions: [{key: a, operator: NotIn, values: [b]}]}]
        preferredDuringSchedulingIgnoredDuringExecution:
          - {weight: 9, preference: {matchExpressions: [{key: c, operator: NotIn, values: [d]}]}}
      podAntiAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: zone, labelSelector: {}}
        preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm: {topologyKey: rack, labelSelector: {}}
  - topologySpreadConstraints: [{topologyKey: rack, labelSelector: {}}]
  - volumes: [{name: v, emptyDir: {}}]
    container:
      env: [{name: A, value: a}]
      volumeMounts:
        - {name: v, mountPath: /a, subPath: a, readOnly: true}
        - {name: v, mountPath: /b, subPathExpr: $(A)}
  - volume: {persistentVolumeClaim: {claimName: claim, readOnly: true}}
  - volume: {configMap: {name: m, defaultMode: 256, items: [{key: a, path: x}, {key: b, path: y, mode: 384}]}}
  - volume: {secret: {secretName: s, defaultMode: 256, optional: true, items: [{key: a, path: x}, {key: z, path: y}]}}
  - volume:
      downwardAPI:
        defaultMode: 256
        items:
          - {path: a, fieldRef: {fieldPath: metadata.uid}}
          - {path: b, mode: 384, resourceFieldRef: {resource: limits.cpu}}
  - volume:
      projected:
        defaultMode: 256
        sources:
          - configMap: {name: m, items: [{key: a, path: x}]}
          - secret: {name: s, items: [{key: a, path: y}]}
          - downwardAPI: {items: [{path: z, fieldRef: {fieldPath: metadata.uid}}]}

# Every field is reported or changes the job, and -strict passes.
differs:
  - {priority: 5, priorityClassName: high, preemptionPolicy: Never, overhead: {cpu: 1}, dnsPolicy: Default}
  - {readinessGates: [{conditionType: a}], tolerations: [{operator: Exists}], shareProcessNamespace: true}
  - resources: {limits: {cpu: 1}}
  - hostNetwork: true
  - container: {terminationMessagePath: /m, terminationMessagePolicy: FallbackToLogsOnError, resizePolicy: [{resourceName: cpu}]}
  - container: {ports: [{containerPort: 81, hostPort: 82, hostIP: 127.0.0.1}]}
  - container: {livenessProbe: {exec: {command: [a]}, terminationGracePeriodSeconds: 3}}
  - container: {lifecycle: {preStop: {tcpSocket: {port: 1}}, postStart: {sleep: {seconds: 1}}}}
  - container: {securityContext: {privileged: true, windowsOptions: {hostProcess: true}}}
  - securityContext: {windowsOptions: {hostProcess: true}}
  - container: {envFrom: [{configMapRef: {name: absent, optional: true}}, {secretRef: {name: absent, optional: true}}]}
  - affinity:
      podAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{podAffinityTerm: {topologyKey: a}}]}
      podAntiAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: zone
            labelSelector: {}
            namespaces: [a]
            namespaceSelector: {}
            matchLabelKeys: [a]
            mismatchLabelKeys: [b]
  - topologySpreadConstraints:
      - topologyKey: rack
        labelSelector: {}
        maxSkew: 2
        minDomains: 2
        whenUnsatisfiable: DoNotSchedule
        matchLabelKeys: [a]
        nodeAffinityPolicy: Ignore
        nodeTaintsPolicy: Honor
  - volume: {emptyDir: {medium: Memory, sizeLimit: 1Gi}}
  - volume: {ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce]}}}}
  - volume: {hostPath: {path: /srv, type: Directory}}
  - volume: {configMap: {name: absent, optional: true}}
  - volume: {projected: {sources: [{configMap: {name: absent, optional: true}}, {secret: {name: absent, optional: true}}]}}
  - volume: {nfs: {server: files.example.org, path: /a, readOnly: true}}
  - volume: {awsElasticBlockStore: {volumeID: a, fsType: xfs, readOnly: true}}
  - volume: {azureDisk: {diskURI: a, fsType: xfs, readOnly: true}}
  - volume: {cinder: {volumeID: a, fsType: xfs, readOnly: true}}
  - volume: {portworxVolume: {volumeID: a, fsType: xfs, readOnly: true}}

# Every field is reported in a way that fails -strict, or changes the job.
strict:
  - {hostPID: true, hostIPC: true, hostUsers: false, setHostnameAsFQDN: true, runtimeClassName: a, schedulerName: a}
  - {imagePullSecrets: [{name: s}], resources: {claims: [{name: a}]}, resourceClaims: [{name: a}], schedulingGates: [{name: a}]}
  - {ephemeralContainers: [{name: a}], os: {name: windows}, activeDeadlineSeconds: 9}
  - {dnsPolicy: None, dnsConfig: {nameservers: [192.0.2.1]}}
  - {hostNetwork: true, dnsPolicy: ClusterFirstWithHostNet}
  - securityContext: {runAsNonRoot: true}
  - container: {securityContext: {runAsNonRoot: true}}
  - serviceAccountName: reader
  - serviceAccount: reader
  - {serviceAccountName: quiet, automountServiceAccountToken: true}
  - container: {stdinOnce: true, restartPolicy: Never, restartPolicyRules: [{action: Restart}], volumeDevices: [{name: v}]}
  - container: {resources: {claims: [{name: a}]}, ports: [{containerPort: 81, protocol: SCTP}]}
  - container: {env: [{name: A, valueFrom: {fileKeyRef: {key: a}}}]}
  - container:
      livenessProbe: {httpGet: {port: 81, host: other}}
      readinessProbe: {tcpSocket: {port: 81, host: other}}
      startupProbe: {grpc: {port: 81, service: a}}
      lifecycle: {preStop: {httpGet: {port: 81}}}
  - initContainers: [{name: i, image: i, restartPolicy: Always, startupProbe: {exec: {command: [a]}}}]
  - container:
      securityContext:
        procMount: Unmasked
        seLinuxOptions: {level: s0}
        seccompProfile: {type: Localhost, localhostProfile: a}
        appArmorProfile: {type: Localhost, localhostProfile: a}
  - securityContext:
      sysctls: [{name: a, value: b}]
      supplementalGroupsPolicy: Strict
      seLinuxOptions: {level: s0}
      seccompProfile: {type: Unconfined}
      appArmorProfile: {type: Unconfined}
  - affinity:
      podAntiAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector: {matchLabels: {app: other}}
          - labelSelector: {matchExpressions: [{key: app, operator: In, values: [other]}]}
      podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: a}]}
      nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchFields: [{key: a}]}]}}
  - volumes: [{name: v, emptyDir: {}}]
    container: {volumeMounts: [{name: v, mountPath: /v, mountPropagation: Bidirectional, recursiveReadOnly: Enabled}]}
  - volume: {hostPath: {path: /srv, type: FileOrCreate}}
  - volume: {projected: {sources: [{serviceAccountToken: {path: a}}, {clusterTrustBundle: {path: b}}, {podCertificate: {keyPath: c}}]}}
  - volume: {awsElasticBlockStore: {volumeID: a, partition: 1}}
  - volume: {azureDisk: {diskURI: a, diskName: b, kind: Managed, cachingMode: None}}
  - volume: {cinder: {volumeID: a, secretRef: {name: s}}}
  - {securityContext: {fsGroup: 5}, volume: {cinder: {volumeID: a}}}
  - volume: {csi: {driver: a, fsType: b, readOnly: true, volumeAttributes: {a: b}, nodePublishSecretRef: {name: s}}}
  - volume: {azureFile: {shareName: a}, cephfs: {path: a}, fc: {lun: 1}, flexVolume: {driver: a}, flocker: {datasetName: a}}
  - volume: {gcePersistentDisk: {pdName: a}, gitRepo: {repository: a}, glusterfs: {path: a}, image: {reference: a}, iscsi: {lun: 1}}
  - volume: {photonPersistentDisk: {pdID: a}, quobyte: {volume: a}, rbd: {image: a}, scaleIO: {system: a}}
  - volume: {storageos: {volumeName: a}, vsphereVolume: {volumePath: a}}

# The fields that are accepted silently and do not change the job, and why that is right.
without_effect:
  ObjectFieldSelector.apiVersion: It has only one value.
  PodSecurityContext.fsGroupChangePolicy: It only speeds up what fsGroup does, and that is reported.
  PodSecurityContext.seLinuxChangePolicy: It only speeds up what seLinuxOptions does, and that is reported.
  WeightedPodAffinityTerm.weight: It only ranks preferences against each other.
