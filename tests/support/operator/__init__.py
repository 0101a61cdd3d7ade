"""A model of an operator, who repairs at random, and in the end follows the product's advice.

A *history* is a text such as `backup; fail; discard 0; fix; retry 0 --include-discarded; restore`. It is played on a
real MySQL, with a separate Orbit and a receiver whose handler inserts one row for each result. With a release
beside it, a history also deploys in both directions, and the release's processes are held to the same rules.

| module         | what it does                                                          |
| -------------- | --------------------------------------------------------------------- |
| `generate`     | makes the history of a seed                                           |
| `steps`        | says what each step does                                              |
| `slips`        | runs a command twice, kills it, or gives it another database          |
| `reprocessing` | runs `reprocess`, and checks what it leaves                           |
| `advice`       | follows what the product prints                                       |
| `ledger`       | knows which rows there must be, and which outcomes are excused        |
| `counts`       | knows which results must count as failed, and where that is in doubt  |
| `audit`        | checks the counts of `status` after each step, and its advice         |
| `output`       | finds the commands and the JSON in what the product prints            |
| `play`         | plays one history, and judges it                                      |
| `shrink`       | shortens one that has failed                                          |
| `site`         | runs the node, the receiver and the commands of one history           |
| `receivers`    | waits for one receiver, and runs its loops                            |
| `databases`    | has their databases, with backups                                     |
| `versions`     | forks processes with the code of a checkout or a commit               |
| `inside/`      | runs in those processes: the handler, the page's buttons, and timings |
"""
