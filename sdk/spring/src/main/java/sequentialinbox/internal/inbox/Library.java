package sequentialinbox.internal.inbox;

import java.lang.reflect.Field;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/**
 * A library whose private members the starter needs for a protection. Only one class for each library uses them, whose name
 * ends with "Internals". It checks them at the application's start, so that a release without one fails loudly.
 */
public record Library(String name) {
    public interface Check {
        void run() throws Exception;
    }

    public void check(Check check) {
        try {
            check.run();
        } catch (Exception | LinkageError error) {
            throw new IllegalStateException("this release of " + name + " has changed a member that the inbox relies on:"
                + " upgrade the inbox's starter, or go back to the earlier release of " + name, error);
        }
    }

    /** Throws unless the class has such a field, or inherits it. */
    public static Field field(Class<?> owner, String name, Class<?> type) {
        var field = ReflectionUtils.findField(owner, name);
        Assert.state(field != null && type.isAssignableFrom(field.getType()),
            () -> owner.getName() + " has no field " + name + " of the type " + type.getName());
        ReflectionUtils.makeAccessible(field);
        return field;
    }

    public static <T> T read(Object owner, String name, Class<T> type) {
        return type.cast(ReflectionUtils.getField(field(owner.getClass(), name, type), owner));
    }
}
