name: Bug report
description: Report something that does not work as documented.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: |
        Issues are public. Report vulnerabilities privately from the **Security** tab instead.
        Remove tokens, keys, passwords and private addresses from everything that you paste.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: Include the exact error message. If data was lost or a service went down, say that first.
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
      description: List the commands, with the smallest Compose file or job file that shows the problem. For a simulator failure, give the seed.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version
      description: The first line of `nomadpy version`. If the agents run a different version, add it from `nomadpy cluster status`.
    validations:
      required: true
  - type: textarea
    id: environment
    attributes:
      label: Environment
      description: The operating system, Python version, task driver, and number of servers and clients.
    validations:
      required: true
  - type: textarea
    id: diagnostics
    attributes:
      label: Diagnostics
      description: The output of `nomadpy doctor`, and the agent's log from around the time of the problem.
      render: text
