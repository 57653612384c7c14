// SPDX-License-Identifier: Apache-2.0

package admin

// TakeOverHeader marks the requests of a take-over, with any value. A cluster that has handed over
// still serves their linearizable reads and watches, so that an interrupted take-over can be repeated.
const TakeOverHeader = "cleat-take-over"
