from tests.support.operator.inside.calls import main

main()
