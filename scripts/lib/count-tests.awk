# Reads the output of test runners, and prints the number of tests that passed and the number of all others. A skipped
# test is one of the others, so it fails the run. Only a runner's closing lines count, or a test would count twice.

{ gsub(/\033\[[0-9;]*m/, "") }

# cargo: test result: ok. 5 passed; 0 failed; 0 ignored; …
/^test result: / { ok += $4; bad += $6 + $8 }

# pg_regress
/^#? ?All [0-9]+ tests passed/ { sub(/^# */, ""); ok += $2 }
/^#? ?[0-9]+ of [0-9]+ tests failed/ { sub(/^# */, ""); bad += $1; ok += $3 - $1 }

# pytest: === 1 failed, 5 passed, 2 warnings in 0.12s ===
/^(=+ )?[0-9]+ [a-z ]+(, [0-9]+ [a-z ]+)* in [0-9.]+s( \([0-9:]+\))?( =+)?$/ {
    for (i = 2; i <= NF; i++) {
        if ($(i - 1) !~ /^[0-9]+$/) continue
        if ($i ~ /^passed,?$/) ok += $(i - 1)
        if ($i ~ /^(failed|errors?|skipped|xfailed|xpassed),?$/) bad += $(i - 1)
    }
}

# node --test, with the reporter tap or spec
/^(#|ℹ) pass [0-9]+$/ { ok += $3 }
/^(#|ℹ) (fail|cancelled|skipped|todo) [0-9]+$/ { bad += $3 }

# Surefire. The line of a single class goes on with its time. `mvn --quiet` prints this line only after a failure.
/^(\[[A-Z]+\] )?Tests run: [0-9]+, Failures: [0-9]+, Errors: [0-9]+, Skipped: [0-9]+(, Flakes: [0-9]+)?$/ {
    sub(/^\[[A-Z]+\] /, "")
    others = $5 + $7 + $9 + $11
    ok += $3 - others
    bad += others
}

# Our scripts print a line for each test, and no closing line. Numbered lines are from pg_regress or Node.
/^(not )?ok [0-9]+( |$)/ { next }
/^ok / { ok++ }
/^(not ok|skipped:) / { bad++ }

END { print ok + 0, bad + 0 }
