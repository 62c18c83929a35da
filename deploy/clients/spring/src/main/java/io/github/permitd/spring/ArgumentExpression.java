package io.github.permitd.spring;

import java.lang.reflect.Method;
import java.util.HashMap;
import java.util.Map;
import org.springframework.core.DefaultParameterNameDiscoverer;
import org.springframework.expression.spel.SpelNode;
import org.springframework.expression.spel.ast.VariableReference;
import org.springframework.expression.spel.standard.SpelExpression;
import org.springframework.expression.spel.standard.SpelExpressionParser;
import org.springframework.expression.spel.support.StandardEvaluationContext;
import org.springframework.util.Assert;

/** A SpEL expression over a method's arguments, which it names as #user, or by position as #p0. */
final class ArgumentExpression {
    private final SpelExpression expression;
    private final Map<String, Integer> positions = new HashMap<>();

    /** The position of the argument if that is the whole expression, which then needs no context. Otherwise null. */
    private final Integer onlyArgument;

    /** Has the caches of reflection, which all calls share. */
    private final StandardEvaluationContext shared = new StandardEvaluationContext();

    /** Throws if the text does not parse, or names a missing argument. */
    ArgumentExpression(String text, Method method) {
        expression = new SpelExpressionParser().parseRaw(text);
        String[] names = new DefaultParameterNameDiscoverer().getParameterNames(method);
        for (int i = 0; i < method.getParameterCount(); i++) {
            positions.putIfAbsent("p" + i, i);
            if (names != null) {
                positions.put(names[i], i);
            }
        }
        checkVariables(expression.getAST());
        onlyArgument = text.startsWith("#") ? positions.get(text.substring(1)) : null;
    }

    private void checkVariables(SpelNode node) {
        if (node instanceof VariableReference) {
            String variable = node.toStringAST();
            Assert.isTrue(
                    variable.equals("#this") || positions.containsKey(variable.substring(1)),
                    variable + " is no parameter; check its spelling, and that the compiler has -parameters");
        }
        for (int i = 0; i < node.getChildCount(); i++) {
            checkVariables(node.getChild(i));
        }
    }

    Object evaluate(Object[] arguments) {
        if (onlyArgument != null) {
            return arguments[onlyArgument];
        }
        var context = new StandardEvaluationContext() {
            @Override
            public Object lookupVariable(String name) {
                return arguments[positions.get(name)];
            }
        };
        shared.applyDelegatesTo(context);
        return expression.getValue(context);
    }
}
