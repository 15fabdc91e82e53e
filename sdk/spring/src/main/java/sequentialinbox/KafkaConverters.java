package sequentialinbox;

import java.lang.reflect.Method;
import java.lang.reflect.Parameter;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.kafka.listener.adapter.ConsumerRecordMetadata;
import org.springframework.kafka.support.Acknowledgment;
import org.springframework.kafka.support.converter.RecordMessageConverter;
import org.springframework.messaging.MessageHeaders;
import org.springframework.messaging.handler.annotation.Header;
import org.springframework.messaging.handler.annotation.Headers;

/**
 * Spring converts a record's payload also for a listener that takes only the record and some of its headers. A payload
 * that the application's converter refuses would then block its partition, although nobody needs the result.
 */
final class KafkaConverters {
    private static final Set<Class<?>> NOT_PAYLOADS = Set.of(
        Acknowledgment.class, Consumer.class, ConsumerRecord.class, ConsumerRecordMetadata.class, MessageHeaders.class);

    private KafkaConverters() {}

    static boolean takesPayload(Method listener) {
        return Stream.of(listener.getParameters()).anyMatch(KafkaConverters::isPayload);
    }

    private static boolean isPayload(Parameter parameter) {
        return !NOT_PAYLOADS.contains(parameter.getType())
            && !parameter.isAnnotationPresent(Header.class) && !parameter.isAnnotationPresent(Headers.class);
    }

    /**
     * Returns a converter that converts only the headers of a record that the given one refuses. It is a proxy, because
     * the signature of toMessage differs between the versions of Spring Kafka.
     */
    static RecordMessageConverter lenient(RecordMessageConverter converter) {
        var proxies = new ProxyFactory(converter);
        proxies.addAdvice((MethodInterceptor) KafkaConverters::convert);
        return (RecordMessageConverter) proxies.getProxy(converter.getClass().getClassLoader());
    }

    private static Object convert(MethodInvocation call) throws Throwable {
        try {
            return call.proceed();
        } catch (RuntimeException refusal) {
            var arguments = call.getArguments();
            if (!call.getMethod().getName().equals("toMessage")) throw refusal;
            arguments[0] = withoutValue((ConsumerRecord<?, ?>) arguments[0]);
            return call.proceed();
        }
    }

    private static ConsumerRecord<?, ?> withoutValue(ConsumerRecord<?, ?> it) {
        return new ConsumerRecord<>(it.topic(), it.partition(), it.offset(), it.timestamp(), it.timestampType(),
            it.serializedKeySize(), ConsumerRecord.NULL_SIZE, it.key(), null, it.headers(), Optional.empty());
    }
}
