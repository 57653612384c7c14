#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Renders the plain manifests from the chart. They name its checksum, by which a test
# that has no helm notices that they are outdated.
set -eu
cd "$(dirname "$0")"
checksum=$(find cleat -type f | LC_ALL=C sort | xargs cat | sha256sum | cut -d' ' -f1)

# render omits empty lines, in which the versions of helm differ.
render() {
	rendered=$(../../.build/helm template cleat cleat --set clusterTokenSecret=cleat-cluster-token "$@")
	printf '%s\n' "$rendered" | grep .
}

{
	cat <<END
# SPDX-License-Identifier: Apache-2.0
#
# Three members in Kubernetes. They need a Secret first:
#   kubectl create secret generic cleat-cluster-token --from-literal=token="\$(openssl rand -base64 32)"
# In another namespace than default, name it in the RoleBinding, too.
#
# make chart rendered this file from the chart with the SHA-256
# $checksum

END
	render
} >cleat.yaml.part
mv cleat.yaml.part cleat.yaml

# It has a directory of its own, so that kubectl apply -f of this one starts no restore.
mkdir -p restore
{
	cat <<END
# SPDX-License-Identifier: Apache-2.0
#
# Restores a backup into the first volume of ../cleat.yaml. Follow docs/operate/restore-helm.md:
# without its other steps, you get two clusters. Edit the command, and add the variables and
# volumes with which your members reach their backups.
#
# make chart rendered this file from the chart with the SHA-256
# $checksum

END
	render --show-only templates/restore.yaml --set backupSecret=cleat-backup,replicas=0 \
		--set restore.from=s3://backups/cleat,restore.identitySecret=cleat-restore,restore.clusterKeySecret=cleat-restore
} >restore/job.yaml.part
mv restore/job.yaml.part restore/job.yaml
