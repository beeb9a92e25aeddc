# A batch job that writes its own name to a file.
ID: report
Name: report
Type: batch
Datacenters: [dc1]
TaskGroups:
  - Name: reports
    Count: 1
    RestartPolicy: {Attempts: 1, Interval: 10m, Delay: 1s, Mode: fail}
    ReschedulePolicy: {Attempts: 0, Unlimited: false}
    Tasks:
      - Name: write
        Driver: raw_exec
        Config:
          command: /bin/sh
          args:
            - -c
            - 'echo "written by $NOMAD_JOB_NAME" > "$NOMAD_ALLOC_DIR/data/report.txt"; echo done'
        Resources: {CPU: 50, MemoryMB: 32}
