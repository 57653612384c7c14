users:
  team:
    roles: [team]
roles:
  team:
    permissions:
      - {allow: readwrite, prefix: team/}
    rate: {writes: 500, bytes: 5MB}
quotas:
  team/: 1GB
