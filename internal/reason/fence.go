// SPDX-License-Identifier: Apache-2.0

package reason

// HandedOver means that a member refuses a request, because a take-over by another cluster has
// closed its own.
const HandedOver Reason = "HANDED_OVER"
