# SPDX-License-Identifier: Apache-2.0
name: Bug report
description: cleat does something wrong, or its manual does.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: |
        **Do not report a vulnerability here.** [SECURITY.md](https://github.com/cleatd/cleat/blob/main/SECURITY.md) shows how to report one privately.

        **Everything in this form is public.** Read what you paste, and remove private keys, tokens, passwords, S3 credentials and stored values. The output below also has host names, addresses, paths and user names; replace those that you want to keep private. Never attach a snapshot, a backup or a data directory, because they contain your data.
  - type: textarea
    id: problem
    attributes:
      label: What happened?
      description: Say what you did, what you expected, and what happened instead. Include the exact commands and error messages.
    validations:
      required: true
  - type: textarea
    id: version
    attributes:
      label: Version
      description: Paste the output of `cleatd --version` and `cleatctl --version`.
      render: text
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: Output of cleatctl doctor
      description: >-
        Run `sudo cleatctl doctor` on the affected machine. It changes nothing, and also works while the member is down.
        In a container, use `docker exec cleat cleatctl doctor` or `kubectl exec cleat-0 -c cleatd -- cleatctl doctor`.
        If you cannot run it, say why.
      render: text
    validations:
      required: true
  - type: textarea
    id: status
    attributes:
      label: Output of cleatctl status
      description: Run `sudo cleatctl status` on a member that is still running.
      render: text
  - type: textarea
    id: log
    attributes:
      label: Log
      description: Paste the member's log from around the problem, such as the output of `sudo journalctl -u cleatd -n 100`.
      render: text
  - type: textarea
    id: setup
    attributes:
      label: Your setup
      description: Name the operating system, how you installed cleat, the settings that you changed, and the client library with its version.
  - type: checkboxes
    id: secrets
    attributes:
      label: Secrets
      options:
        - label: I have removed private keys, tokens, passwords and stored values from this report.
          required: true
