# SPDX-License-Identifier: Apache-2.0
blank_issues_enabled: true
contact_links:
  - name: Report a vulnerability
    url: https://github.com/cleatd/cleat/blob/main/SECURITY.md
    about: Report it privately, not in an issue.
