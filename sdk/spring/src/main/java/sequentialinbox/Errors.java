package sequentialinbox;

import java.io.PrintWriter;
import java.io.StringWriter;
import java.net.SocketTimeoutException;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.postgresql.util.PSQLException;
import org.springframework.jdbc.CannotGetJdbcConnectionException;
import org.springframework.transaction.CannotCreateTransactionException;

/** Reads an error together with its causes, because ORMs and proxies wrap errors. */
final class Errors {
    static final String READ_ONLY = "25006";
    static final String DISK_FULL = "53100";

    private static final int MOST_FRAMES = 50;
    private static final Set<String> OPTIMISTIC_LOCKS = Set.of(
        "jakarta.persistence.OptimisticLockException",
        "org.hibernate.StaleStateException",
        "org.springframework.dao.OptimisticLockingFailureException");

    private Errors() {}

    /** Compares names, because the classes may be missing. */
    static boolean isOneOf(Throwable error, Set<String> classes) {
        return Stream.<Class<?>>iterate(error.getClass(), Objects::nonNull, Class::getSuperclass)
            .anyMatch(it -> classes.contains(it.getName()));
    }

    /** Returns the error and its causes, the outermost first, and then what they have suppressed. */
    static List<Throwable> chain(Throwable error) {
        var chain = new ArrayList<Throwable>();
        addWithCauses(error, chain);
        for (int i = 0; i < chain.size(); i++) {
            for (var suppressed : chain.get(i).getSuppressed()) addWithCauses(suppressed, chain);
        }
        return chain;
    }

    /** Causes can form a cycle. */
    private static void addWithCauses(Throwable error, List<Throwable> chain) {
        for (var it = error; it != null && !chain.contains(it); it = it.getCause()) chain.add(it);
    }

    /** Returns the outermost Permanent or Postpone. */
    static Optional<Throwable> decision(Throwable error) {
        return chain(error).stream()
            .filter(it -> it instanceof Inbox.Permanent || it instanceof Inbox.Postpone).findFirst();
    }

    static Optional<String> sqlstate(Throwable error) {
        return chain(error).stream().map(it -> it instanceof SQLException sql ? sql.getSQLState() : null)
            .filter(Objects::nonNull).findFirst();
    }

    /** For the inbox. A lost race for a {@code @Version} is a conflict, like a serialization failure. */
    static Optional<String> sqlstateToRecord(Throwable error) {
        return chain(error).stream().anyMatch(it -> isOneOf(it, OPTIMISTIC_LOCKS)) ? Optional.of("40001") : sqlstate(error);
    }

    static boolean hasSqlstate(Throwable error, String... sqlstates) {
        return sqlstate(error).filter(Set.of(sqlstates)::contains).isPresent();
    }

    /** Whether the driver has given up waiting for an answer. */
    static boolean isSilence(Throwable error) {
        return chain(error).stream().anyMatch(it -> it instanceof SQLException sql && "08006".equals(sql.getSQLState())
            && sql.getCause() instanceof SocketTimeoutException);
    }

    /** Whether a connection that the pool has handed out is dead or silent. */
    static boolean isLostConnection(Throwable error) {
        return !isUnreachable(error) && sqlstate(error).filter(it -> it.matches("08...|57P..|25P03")).isPresent();
    }

    /** For the error of one of our own calls. */
    static boolean isOutage(Throwable error) {
        return isUnreachable(error) || isLostConnection(error) || isRefused(error);
    }

    /**
     * Whether a call needs a symbol that its session's library lacks, as after an upgrade of the extension. A function
     * that is not installed has the same SQLSTATE, but the parser adds a position to it.
     */
    static boolean hasOutdatedLibrary(Throwable error) {
        return hasSqlstate(error, "42883") && chain(error).stream()
            .map(it -> it instanceof PSQLException sql ? sql.getServerErrorMessage() : null).filter(Objects::nonNull)
            .findFirst().filter(it -> it.getPosition() == 0 && it.getInternalPosition() == 0).isPresent();
    }

    /**
     * Whether one of our own calls has found the database read-only, short of resources or waiting for its standby, or
     * its session's library outdated.
     */
    static boolean isRefused(Throwable error) {
        return sqlstate(error).filter(it -> it.equals(READ_ONLY) || it.startsWith("53")).isPresent()
            || error instanceof CommitTrials.CommitWaits || hasOutdatedLibrary(error);
    }

    /** Whether the inbox has refused the message itself, so that no redelivery can help. */
    static boolean isInvalid(Throwable error) {
        return sqlstate(error).filter(it -> it.matches("22...|42704")).isPresent();
    }

    /** For the error of a take: an outage, a conflict or a timeout. Any other may come back for ever (W10). */
    static boolean isTransient(Throwable error) {
        return isOutage(error) || sqlstate(error).map(it -> it.matches("40...|55P03|57...")).orElse(true);
    }

    private static boolean isUnreachable(Throwable error) {
        return error instanceof CannotCreateTransactionException || error instanceof CannotGetJdbcConnectionException;
    }

    /** For the log. It leaves out the error's text, because that can quote the payload. */
    static String describe(Throwable error) {
        var classes = chain(error).stream().map(it -> it.getClass().getSimpleName()).collect(Collectors.joining(" < "));
        return classes + sqlstate(error).map(it -> ", SQLSTATE " + it).orElse("");
    }

    /** For the log: the stack traces of the error and its causes, without their texts, which can quote the payload. */
    static String frames(Throwable error) {
        var text = new StringBuilder();
        for (var cause : chain(error)) {
            text.append('\n').append(cause.getClass().getName());
            Stream.of(cause.getStackTrace()).limit(MOST_FRAMES).forEach(it -> text.append("\n\tat ").append(it));
        }
        return text.toString();
    }

    /** For the inbox. The causes come first, because its history of errors keeps only the start of each. */
    static String report(Throwable error) {
        var causes = chain(error).stream().map(Throwable::toString).collect(Collectors.joining("\ncaused by "));
        var trace = new StringWriter();
        error.printStackTrace(new PrintWriter(trace));
        return Texts.clean(causes + "\n\n" + trace);
    }
}
