Family: probe
NetworkMode: host
ContainerDefinitions:
  - Name: probe
    Image: nomadpy/busybox:local
    Memory: 32
    StopTimeout: 1
    Command: [sh, -c, "echo probing with $(ulimit -n) files; exec sleep 600"]
    Ulimits: [{Name: nofile, SoftLimit: 700, HardLimit: 800}]
---
ServiceName: probe
TaskDefinition: probe
SchedulingStrategy: DAEMON
LaunchType: EC2
PlacementConstraints:
  - {Type: memberOf, Expression: "attribute:ecs.os-type == linux and attribute:quiet !exists"}
